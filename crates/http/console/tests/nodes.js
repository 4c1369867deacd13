// Real nodes on loopback, from the program in ANNULUS_BIN.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

const PROGRAM = process.env.ANNULUS_BIN || fileURLToPath(new URL("../../../../target/debug/annulus", import.meta.url));
// A node takes each variable that begins with ANNULUS_ for an option.
const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("ANNULUS_")));

/** How long the tests wait for anything. It is long because CI is slow; no test waits this long when it passes. */
export const PATIENCE = 45_000;

/** Repeats a check until it returns something true. @param {() => unknown} check */
export async function eventually(check) {
  const deadline = Date.now() + PATIENCE;
  let last;
  while (Date.now() < deadline) {
    try {
      if (await check()) return;
    } catch (error) {
      last = error;
    }
    await sleep(100);
  }
  throw new Error(`This never became true: ${check}`, { cause: last });
}

/** Node `i` is named `n{i}`, serves HTTP on port `base + i`, and accepts peers on `base + 50 + i`. */
export class Nodes {
  /** @type {Map<number, import("node:child_process").ChildProcess>} */
  #running = new Map();
  #dir = mkdtempSync(join(tmpdir(), "annulus-console-"));

  /** @param {{base: number, size: number, secure?: boolean, regions?: string[]}} options `regions` has that of each node. */
  constructor(options) {
    this.options = options;
    this.founders = Array.from({ length: options.size }, (_, i) => i + 1);
    process.once("exit", () => {
      for (const node of this.#running.values()) node.kill("SIGKILL");
    });
  }

  url(i = 1) {
    return `${this.options.secure ? "https" : "http"}://127.0.0.1:${this.options.base + i}`;
  }

  /** Starts the cluster, and waits until each node is ready. */
  async up() {
    const { secure } = this.options;
    if (secure) this.#run("cert", "cluster", "--dir", ".", ...this.founders.map((i) => `n${i}=127.0.0.1`));
    for (const i of this.founders) this.start(i);
    for (const i of this.founders) {
      await eventually(async () => (secure ? this.command("ring") : (await fetch(`${this.url(i)}/ready`)).ok));
    }
  }

  /** @param {number} i */
  start(i) {
    const { base, size, secure, regions } = this.options;
    const peer = (/** @type {number} */ i) => `127.0.0.1:${base + 50 + i}`;
    const options = {
      name: `n${i}`,
      "data-dir": `n${i}`,
      http: `127.0.0.1:${base + i}`,
      peer: peer(i),
      join: this.founders.map(peer).join(),
      zone: "abc"[(i - 1) % 3],
      partitions: 128,
      replicas: Math.min(size, 3),
      "max-value-bytes": "8MiB",
      ...(i <= size && { "bootstrap-expect": size }),
      ...(regions && { region: regions[i - 1] }),
      ...(secure && { certificate: `n${i}.pem` }),
    };
    const flags = Object.entries(options).map(([name, value]) => `--${name}=${value}`);
    const log = openSync(join(this.#dir, `n${i}.log`), "a");
    this.#running.set(i, spawn(PROGRAM, ["serve", ...flags], { cwd: this.#dir, env, stdio: ["ignore", log, log] }));
  }

  /** @param {number} i @param {"SIGSTOP" | "SIGCONT"} signal */
  signal(i, signal) {
    this.#running.get(i)?.kill(signal);
  }

  /** @param {number} i */
  async kill(i) {
    const node = this.#running.get(i);
    if (node?.kill("SIGKILL")) await once(node, "exit");
    this.#running.delete(i);
  }

  async down() {
    for (const i of [...this.#running.keys()]) await this.kill(i);
    rmSync(this.#dir, { recursive: true });
  }

  /** @param {...string} words */
  #run(...words) {
    return execFileSync(PROGRAM, words, { cwd: this.#dir, env, encoding: "utf8", stdio: "pipe" });
  }

  /** Runs a command as the administrator of a secure cluster. @param {...string} words */
  command(...words) {
    return this.#run(...words, "--url", this.url(), "--certificate", "admin.pem");
  }

  /**
   * Sends a request to the first node, and checks that it succeeds.
   * @param {string} method @param {string} path @param {BodyInit} [body] @param {Record<string, string>} [headers]
   */
  async send(method, path, body, headers) {
    const response = await fetch(`${this.url()}/v1/${path}`, { method, body, headers });
    if (response.status >= 400) assert.fail(`${method} ${path}: ${await response.text()}`);
    return response;
  }

  /** Writes values concurrently. @param {string} path @param {BodyInit[]} values @param {Record<string, string>} [headers] */
  async siblings(path, values, headers) {
    const missing = await fetch(`${this.url()}/v1/kv/${path}`, { method: "HEAD" });
    const context = { "annulus-context": missing.headers.get("annulus-context") ?? "" };
    for (const value of values) await this.send("PUT", `kv/${path}?w=all`, value, { ...headers, ...context });
  }
}
