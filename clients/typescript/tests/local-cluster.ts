/** Three nodes on this machine, for the tests that need real ones. */

import { execFile } from "node:child_process";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

/** This file runs from `dist`, and for the tests of frameworks from its source. */
const ROOT = fileURLToPath(import.meta.url.slice(0, import.meta.url.lastIndexOf("/clients/typescript/")));
const SCRIPT = join(ROOT, "scripts/cluster");

/** Test files run at the same time, so each has its own `shift` of the ports. `folder` is that of a running cluster. */
export async function localCluster(shift: number, folder?: string) {
  // `scripts/cluster --help` explains the variables. Outgoing connections use ports from 32768, so nodes use lower ones.
  const base = Number(process.env.ANNULUS_HTTP_BASE ?? 23300) + shift;
  const env = {
    ...process.env,
    ANNULUS_HTTP_BASE: String(base),
    ANNULUS_PEER_BASE: String(Number(process.env.ANNULUS_PEER_BASE ?? 21800) + shift),
    ANNULUS_CLUSTER_DIR: folder ?? (await mkdtemp(join(tmpdir(), "annulus-"))),
  };
  return {
    folder: env.ANNULUS_CLUSTER_DIR,
    urls: [1, 2, 3].map((node) => `http://127.0.0.1:${base + node}`) as [string, string, string],
    /** Runs a command of `scripts/cluster`. */
    async cluster(...command: string[]): Promise<void> {
      await promisify(execFile)(SCRIPT, command, { env });
    },
  };
}

/** The path of the program. Builds it, unless `ANNULUS_BIN` names one. */
export async function program(): Promise<string> {
  if (process.env.ANNULUS_BIN) return process.env.ANNULUS_BIN;
  await promisify(execFile)("cargo", ["build", "--bin", "annulus"], { cwd: ROOT, maxBuffer: 2 ** 30 });
  return join(ROOT, "target/debug/annulus");
}
