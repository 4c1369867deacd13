/** Functions that stand in for nodes. */

import type { TestContext } from "node:test";
import { Client } from "annulus";

export type Handler = (request: Request) => Response | Promise<Response>;

/** A client whose requests go to these functions, one after the other. */
export function clientOf(...handlers: Handler[]): Client {
  const remaining = handlers.values();
  const fetch = async (url: string | URL | Request, init?: RequestInit) => {
    const { value: handler } = remaining.next();
    if (!handler) throw new Error("the test expected no further request");
    return handler(new Request(url, init));
  };
  return new Client("http://node", { discover: false, fetch });
}

export const ok: Handler = () => new Response("1", { headers: { "annulus-context": "c" } });

/** As `fetch` of Node.js reports a failure. */
export function broken(): never {
  throw new TypeError("fetch failed", { cause: { code: "UND_ERR_SOCKET", message: "other side closed" } });
}

export function refused(): never {
  throw new TypeError("fetch failed", { cause: { code: "ECONNREFUSED", syscall: "connect", message: "refused" } });
}

export function failure(status: number, members: object = {}, headers: Record<string, string> = {}): Handler {
  return () => Response.json({ title: "a title", ...members }, { status, headers });
}

/** Collects what the library warns of, until the end of the test. */
export function warningsOf({ mock }: TestContext): string[] {
  const warnings: string[] = [];
  mock.method(console, "warn", (message: string) => warnings.push(message));
  return warnings;
}

/** A clock for one test. Time passes only in pauses, and while a node hangs. */
export class Clock {
  time = 0;
  #limit = { milliseconds: 0, controller: new AbortController() };

  constructor({ mock }: TestContext) {
    mock.restoreAll(); // A test may use several clocks, one after the other.
    mock.method(performance, "now", () => this.time);
    mock.method(globalThis, "setTimeout", (callback: () => void, milliseconds: number) => {
      this.time += milliseconds;
      queueMicrotask(callback);
    });
    mock.method(AbortSignal, "timeout", (milliseconds: number) => {
      this.#limit = { milliseconds, controller: new AbortController() };
      return this.#limit.controller.signal;
    });
  }

  /** How many milliseconds the latest request may take. */
  get limit(): number {
    return this.#limit.milliseconds;
  }

  /** A node that does not answer. */
  readonly hang: Handler = () => {
    this.time += this.#limit.milliseconds;
    this.#limit.controller.abort();
    throw new DOMException("timeout", "TimeoutError");
  };
}
