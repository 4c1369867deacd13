/** Three nodes on this machine, for the tests that need real ones. */

import { execFile } from "node:child_process";
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const SCRIPT = fileURLToPath(new URL("../../../../scripts/cluster", import.meta.url));

/** Test files run at the same time, so each has its own `shift` of the ports. */
export async function localCluster(shift: number) {
  // `scripts/cluster --help` explains the variables. Outgoing connections use ports from 32768, so nodes use lower ones.
  const base = Number(process.env.ANNULUS_HTTP_BASE ?? 23300) + shift;
  const env = {
    ...process.env,
    ANNULUS_HTTP_BASE: String(base),
    ANNULUS_PEER_BASE: String(Number(process.env.ANNULUS_PEER_BASE ?? 21800) + shift),
    ANNULUS_CLUSTER_DIR: await mkdtemp(join(tmpdir(), "annulus-")),
  };
  return {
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
  const root = fileURLToPath(new URL("../../../../", import.meta.url));
  await promisify(execFile)("cargo", ["build", "--release", "--bin", "annulus"], { cwd: root, maxBuffer: 2 ** 30 });
  return join(root, "target/release/annulus");
}
