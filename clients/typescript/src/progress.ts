/** Decides whether a call with many requests goes on. Its timeout limits each request, not the whole call. */

import { type Call, now } from "./queue.js";

/** A call ends after so many timeouts without progress. With one, a single node that hangs would end it. */
const PATIENCE = 2;

/** A call goes on while keys get final results. So it may have any size, but ends soon if the cluster is away. */
export class Progress {
  readonly #call: Call;
  #latest = now();
  #hasEnded = false;

  constructor(call: Call) {
    this.#call = call;
  }

  /** A key has got its final result. */
  advance(): void {
    this.#latest = now();
  }

  /** A request has tried all nodes for all its time. */
  end(): void {
    this.#hasEnded = true;
  }

  /** The call for a request that begins now. `undefined` if it is not to be sent. */
  next(): Call | undefined {
    const { timeout } = this.#call;
    if (this.#hasEnded || now() >= this.#latest + PATIENCE * timeout) return undefined;
    return { ...this.#call, end: now() + timeout };
  }

  /** Whether to send failed keys again, after a pause of so many milliseconds. */
  mayRepeat(pause: number): boolean {
    return !this.#hasEnded && now() + pause < this.#latest + this.#call.timeout;
  }
}
