/** Limits how many requests are sent at the same time. The others wait in the order in which they came. */

import type { Timing } from "./tracing.js";

/** The time in milliseconds. Unlike `Date.now()`, it never jumps. */
export const now = () => performance.now();

/** A call of the library. It may need several requests. */
export interface Call {
  /** When the call must have ended. */
  end: number;
  /** Milliseconds from its start to its end. */
  timeout: number;
  signal: AbortSignal | undefined;
  /** Gets the steps of each request. */
  explain?: (timing: Timing) => void;
  /** The headers that make its requests part of a distributed trace. */
  trace?: [string, string][];
}

export class Queue {
  readonly #waiting = new Set<() => void>();
  /** Requests that were sent before go first. */
  readonly #returning = new Set<() => void>();

  constructor(
    /** How many more requests may be sent now. */
    private free: number,
  ) {}

  /** Waits until a request may be sent. Returns `false` if the time of its call ends before. */
  async enter({ end, signal }: Call, wasSent: boolean): Promise<boolean> {
    signal?.throwIfAborted();
    if (now() >= end) return false;
    if (this.free > 0) {
      this.free -= 1;
      return true;
    }
    const line = wasSent ? this.#returning : this.#waiting;
    const isAdmitted = await new Promise<boolean>((resolve) => {
      const finish = (isAdmitted: boolean) => {
        line.delete(admit);
        stop();
        resolve(isAdmitted);
      };
      const admit = () => finish(true);
      const stop = whenOver(end - now(), signal, () => finish(false));
      line.add(admit);
    });
    if (!isAdmitted) signal?.throwIfAborted();
    return isAdmitted;
  }

  /** Lets the next request go. */
  leave(): void {
    const [next] = this.#returning.size > 0 ? this.#returning : this.#waiting;
    if (next) next();
    else this.free += 1;
  }
}

/** After a longer time, `setTimeout` would not wait at all. */
export const LONGEST_TIMER = 2 ** 31 - 1;

/** Waits for some milliseconds, or until the signal aborts the call. */
export async function wait(time: number, signal: AbortSignal | undefined): Promise<void> {
  await new Promise<void>((resolve) => {
    whenOver(time, signal, resolve);
  });
  signal?.throwIfAborted();
}

/** Calls back after some milliseconds, or when the signal aborts the call. The returned function prevents it. */
export function whenOver(time: number, given: AbortSignal | undefined, callback: () => void): () => void {
  const signal = derive(given);
  const stop = () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", finish);
  };
  const finish = () => {
    stop();
    callback();
  };
  const timer = setTimeout(finish, Math.min(time, LONGEST_TIMER));
  signal?.addEventListener("abort", finish);
  return stop;
}

/** A signal of its own for one call. Node.js warns if one signal has many listeners, as a signal for many calls would. */
function derive(signal: AbortSignal | undefined): AbortSignal | undefined {
  return signal && AbortSignal.any([signal]);
}
