/** A proxy in front of a node, which can lose or delay the answer to a write. */

import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "annulus";

/** Runs when the node has answered, and says whether to pass that on. */
type Fault = () => Promise<boolean>;

export class Relay {
  /** The first bytes of each write. */
  readonly writes: string[] = [];
  /** Whether no request reaches the node. */
  isCut = false;
  /** One for each of the next writes. */
  readonly #faults: Fault[] = [];

  /** Returns a client that reaches the node through this proxy, until the end of the test. */
  async clientOf(node: string, context: TestContext): Promise<Client> {
    const sockets: Socket[] = [];
    const server = createServer((client) => {
      sockets.push(client);
      this.#serve(client, connect(Number(new URL(node).port), "127.0.0.1"));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    context.after(() => {
      server.close();
      for (const socket of sockets) socket.destroy();
    });
    return new Client(`127.0.0.1:${(server.address() as AddressInfo).port}`, { discover: false });
  }

  loseAnswer(meanwhile: () => Promise<unknown> = async () => {}): void {
    this.#faults.push(() => meanwhile().then(() => false));
  }

  delayAnswer(milliseconds: number): void {
    this.#faults.push(() => sleep(milliseconds, true));
  }

  #serve(client: Socket, node: Socket): void {
    let fault: Fault | undefined;
    const close = () => [client.destroy(), node.destroy()];
    for (const socket of [client, node]) socket.on("error", close).on("close", close);
    client.on("data", (data) => {
      if (this.isCut) return close();
      if (/^(PUT|POST|DELETE) /.test(String(data))) {
        this.writes.push(String(data));
        fault = this.#faults.shift();
      }
      return node.write(data);
    });
    node.on("data", async (data) => {
      node.pause();
      if ((await fault?.()) === false) return close();
      fault = undefined;
      node.resume();
      return client.write(data);
    });
  }
}
