/** Starts a node for tests, with Node.js. */

/// <reference types="node" />

import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { Client } from "./client.js";
import { checkNames } from "./options.js";

/** A node that runs until `stop`, or until the program ends. */
export interface TestNode {
  /** For `new Client(url)`. */
  url: string;
  /** Stops the node, and deletes its data. */
  stop(): Promise<void>;
}

/**
 * Runs `annulus dev` on a free port. The program is the first of these: `program`, the environment variable
 * `ANNULUS_BIN`, `annulus` on the `PATH`.
 */
export async function startNode(options: { program?: string | undefined } = {}): Promise<TestNode> {
  checkNames(options, ["program"]);
  const { program = process.env.ANNULUS_BIN || "annulus" } = options;
  const node = spawn(program, ["dev", "--http", "127.0.0.1:0"], { stdio: ["ignore", "pipe", "pipe"] });
  let log = "";
  node.stderr.on("data", (text) => {
    log = (log + text).slice(-10_000);
  });
  const end = new Promise<void>((resolve) => node.once("close", () => resolve()));
  const kill = () => node.kill();
  process.once("exit", kill);
  const stop = async () => {
    process.off("exit", kill);
    node.ref(); // Otherwise the program may end before the node has deleted its data.
    const timer = setTimeout(() => node.kill("SIGKILL"), 10_000);
    node.kill();
    await end;
    clearTimeout(timer);
  };
  try {
    await once(node, "spawn");
  } catch (cause) {
    process.off("exit", kill);
    const advice = "Install annulus, or set ANNULUS_BIN to the path of the program";
    throw new Error(`cannot start ${program}: ${(cause as Error).message}. ${advice}`, { cause });
  }
  const url = await new Promise<string>((resolve) => {
    createInterface(node.stdout)
      .once("line", resolve)
      .once("close", () => resolve(""));
  });
  try {
    if (!url) throw new Error("it has ended");
    await new Client(url, { discover: false, timeout: "30s" }).bucket("ready").get("k");
  } catch (cause) {
    await stop();
    throw new Error(`${program} dev does not start: ${(cause as Error).message}\n${log}`, { cause });
  }
  // A test that forgets to stop its node can still end.
  node.unref();
  for (const stream of [node.stdout, node.stderr]) (stream.resume() as Socket).unref();
  return { url, stop };
}
