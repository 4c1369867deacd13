/** Acquires, renews and releases a lock, and tells its holder when it is lost. */

/// <reference lib="esnext.disposable" preserve="true" />

import { type Answer, type Cluster, type Request, TRANSIENT } from "./cluster.js";
import { AnnulusError, LockLostError, LockTimeoutError } from "./errors.js";
import { checkNames, type Duration, durationText, milliseconds } from "./options.js";
import { type Call, now, wait, whenOver } from "./queue.js";
import { idempotencyHeaders, notStrong, randomId, revisionOf } from "./strong.js";
import { type Key, pathOf, toBinary, toBytes } from "./values.js";

export interface LockOptions {
  /** If the holder dies, others get the lock after this time. It should be longer than an election: some seconds. */
  ttl: Duration;
  /** How long to wait for other holders. `0` tries once. The default is for ever. */
  timeout?: Duration;
  /** Aborts the wait, which leaves no lock behind. It has no effect on a lock that is held. */
  signal?: AbortSignal;
}

/** The key of a lock. */
export interface LockKey {
  cluster: Cluster;
  bucket: string;
  key: Key;
  /** For messages. */
  name: string;
}

/** A lock is renewed after this part of its `ttl`. The rest is for elections and nodes that fail. */
const RENEW_SHARE = 1 / 3;

/** Milliseconds that a node may wait for a change of the lock. Then it answers, which shows that it is alive. */
const LONGEST_WAIT = 10_000;

/** Milliseconds to wait after a request has failed at all nodes. */
const RETRY_PAUSE = 100;

/** Milliseconds to try to release a lock whose time is over. Nodes may keep it longer than its holder counts on it. */
const SHORTEST_RELEASE = 1000;

const CHANGED = "its key was changed or deleted";

/**
 * A lock that was acquired. Release it with `await using`, or with `release`.
 *
 * Its `ttl` counts from when the request was first sent, because a node may have done it at once and answered late.
 */
export class Lock implements AsyncDisposable {
  readonly #place: LockKey;
  readonly #ttl: number;
  /** The value of the key. It tells whether a write with an unknown outcome was done. */
  readonly #holder = randomId();
  readonly #lost = new AbortController();
  /** Ends the renewals. */
  readonly #ended = new AbortController();
  /** The latest request for the lock that may have taken effect. */
  #claim: Request | undefined;
  #isReleased = false;
  #token = 0;
  #etag = "";
  #sentAt = Number.NEGATIVE_INFINITY;

  private constructor(place: LockKey, ttl: number) {
    this.#place = place;
    this.#ttl = ttl;
  }

  /** Use `Bucket.lock`. */
  static async acquire(place: LockKey, options: LockOptions): Promise<Lock> {
    checkNames(options, ["ttl", "timeout", "signal"]);
    const { ttl, timeout = Number.POSITIVE_INFINITY, signal } = options;
    const lock = new Lock(place, milliseconds(ttl));
    if (lock.#ttl === 0) throw new TypeError("the ttl of a lock must be more than 0");
    try {
      await lock.#acquire(now() + milliseconds(timeout), signal);
    } catch (error) {
      lock.#etag = "";
      await lock.#giveUp(now() + lock.#ttl);
      throw error;
    }
    void lock.#keep();
    return lock;
  }

  /** The fencing token. Each later holder has a greater one, so a resource can refuse earlier holders. */
  get token(): number {
    return this.#token;
  }

  /** Aborts with a `LockLostError` when the lock is lost. Pass it to the work that needs the lock. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Whether the lock is held now. This reads the clock, so it is also right just after the process was frozen. */
  get isHeld(): boolean {
    this.#checkTime();
    return !this.#ended.signal.aborted;
  }

  /**
   * Releases the lock. Throws a `LockLostError` if it was lost before. If no node answers, the lock ends after its `ttl`. A
   * second call does nothing.
   */
  async release(): Promise<void> {
    if (this.#isReleased) return;
    this.#checkTime();
    this.#isReleased = true;
    this.#ended.abort();
    await this.#giveUp(this.#sentAt + this.#ttl);
    this.signal.throwIfAborted();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  /** Waits until the lock is held. If the answer was slow, it renews the lock first. */
  async #acquire(end: number, signal: AbortSignal | undefined): Promise<void> {
    const { cluster, bucket, name } = this.#place;
    await cluster.requireStrong(`lock ${name}`, bucket, this.#begin(signal));
    for (let isFree = true; ;) {
      let failure: AnnulusError | undefined;
      try {
        if (isFree) {
          isFree = false;
          await this.#take(signal);
        } else isFree = await this.#watch(end, signal);
        if (this.#etag && this.#untilRenewal() === 0) {
          const call = this.#begin(signal);
          await this.#write(this.#put("renew lock", { "if-match": this.#etag }, call), call);
        }
        if (this.#etag && now() < this.#sentAt + this.#ttl) return;
      } catch (error) {
        if (!(error instanceof AnnulusError) || (error.status && ![412, ...TRANSIENT].includes(error.status)))
          throw error;
        if (error.status !== 412) failure = error;
      }
      this.#etag = "";
      if (now() >= end && !isFree) {
        const reason = failure?.message ?? "another holder has it";
        throw new LockTimeoutError(`the lock ${name} was not acquired in time: ${reason}`, {
          problem: {},
          cause: failure,
        });
      }
      if (!failure) continue;
      this.#log(`${failure.message} It is tried again`);
      await wait(RETRY_PAUSE, signal);
    }
  }

  async #take(signal: AbortSignal | undefined): Promise<void> {
    signal?.throwIfAborted();
    const [earlier, call] = [this.#claim, this.#begin(signal)];
    this.#claim = this.#put("lock", { "if-none-match": "*" }, call);
    try {
      this.#token = await this.#write(this.#claim, call);
    } catch (error) {
      // The reason of a signal may be the error of another call.
      if (error instanceof AnnulusError && error.outcome === "none" && error !== signal?.reason) this.#claim = earlier;
      throw error;
    }
  }

  /** Waits until the lock is free, and returns `true`. Returns `false` at the `end`, or if it has this holder. */
  async #watch(end: number, signal: AbortSignal | undefined): Promise<boolean> {
    let request = this.#request("wait for lock", "GET");
    for (;;) {
      const call = this.#begin(signal);
      const answer = await this.#place.cluster.send(request, { ...call, end: call.end + (request.patience ?? 0) });
      if (answer.status === 404) return true;
      if (this.#isOwn(answer)) {
        // The answer to an earlier attempt was lost. Only a renewal tells how long the lock lasts.
        [this.#etag, this.#sentAt, this.#token] = [etagOf(answer), Number.NEGATIVE_INFINITY, revisionOf(answer) ?? 0];
        return false;
      }
      const patience = Math.min(end - now(), LONGEST_WAIT);
      if (patience <= 0) return false;
      const headers = new Headers({ "if-none-match": etagOf(answer) });
      request = { ...request, params: { wait: durationText(patience) }, headers, patience };
    }
  }

  /** Writes the key before the lock is held, and returns the revision. */
  async #write(request: Request, call: Call): Promise<number> {
    const sentAt = now();
    const answer = await this.#place.cluster.send(request, call);
    const revision = revisionOf(answer);
    if (revision === undefined) throw notStrong(request.operation, this.#place.bucket);
    [this.#etag, this.#sentAt] = [etagOf(answer), sentAt];
    return revision;
  }

  /** Renews the lock until it is released or lost. */
  async #keep(): Promise<void> {
    const { signal } = this.#ended;
    while (this.isHeld) {
      // The holder must learn of the end in time, even if a request takes longer than it should.
      const stop = whenOver(this.#sentAt + this.#ttl - now() + 1, signal, () => this.#checkTime());
      try {
        await wait(this.#untilRenewal(), signal);
        await this.#renew();
      } catch (error) {
        if (!signal.aborted) this.#lose(`its renewal failed: ${error}`);
      } finally {
        stop();
      }
    }
  }

  /** Tries until the lock is renewed, lost or released. */
  async #renew(): Promise<void> {
    const sentAt = now();
    const call = { ...this.#begin(this.#ended.signal), end: this.#sentAt + this.#ttl };
    const request = { ...this.#put("renew lock", { "if-match": this.#etag }, call), isUrgent: true };
    while (this.isHeld) {
      try {
        this.#etag = etagOf(await this.#place.cluster.send(request, call));
        // A lost lock stays lost, even if a late renewal succeeds.
        if (this.isHeld) this.#sentAt = sentAt;
        return;
      } catch (error) {
        if (!(error instanceof AnnulusError)) throw error;
        if (!this.isHeld) return;
        if (error.status === 412) return this.#lose(CHANGED);
        this.#log(`${error.message} It is tried until the ttl is over`);
        await wait(RETRY_PAUSE, call.signal);
      }
    }
  }

  /** Deletes the key, if it has this holder. At the `end`, the key expires anyway. No signal aborts this. */
  async #giveUp(end: number): Promise<void> {
    if (!this.#claim) return;
    const call = this.#begin(undefined);
    call.end = Math.min(call.end, Math.max(end, now() + SHORTEST_RELEASE));
    const unlock = (etag: string) => this.#conditional("unlock", "DELETE", { "if-match": etag }, call);
    let etag = this.#etag;
    try {
      // The request may still be on its way. After a retry with its idempotency key, it can do nothing more.
      if (!etag) await this.#tryWrite(this.#claim, call);
      while (!(etag && (await this.#tryWrite(unlock(etag), call)))) {
        // A renewal may have been on its way.
        const answer = await this.#place.cluster.send(this.#request("unlock", "GET"), call);
        if (!this.#isOwn(answer)) return this.#lose(CHANGED);
        etag = etagOf(answer);
      }
    } catch (error) {
      if (!(error instanceof AnnulusError)) throw error;
      this.#log(`${error.message} The lock ends after its ttl`);
    }
  }

  /** Sends a write, and returns whether its condition has held. */
  async #tryWrite(request: Request, call: Call): Promise<boolean> {
    try {
      await this.#place.cluster.send(request, call);
      return true;
    } catch (error) {
      if (!(error instanceof AnnulusError) || error.status !== 412) throw error;
      return false;
    }
  }

  #checkTime(): void {
    if (!this.#ended.signal.aborted && now() >= this.#sentAt + this.#ttl)
      this.#lose("it was not renewed within its ttl");
  }

  #lose(reason: string): void {
    this.#ended.abort();
    this.#lost.abort(new LockLostError(`the lock ${this.#place.name} is lost: ${reason}. Others may hold it`));
  }

  #untilRenewal(): number {
    return Math.max(0, this.#sentAt + this.#ttl * RENEW_SHARE - now());
  }

  #isOwn({ body }: Answer): boolean {
    return body.length === this.#holder.length && toBinary(body) === this.#holder;
  }

  #begin(signal: AbortSignal | undefined): Call {
    return this.#place.cluster.begin({ signal });
  }

  #log(message: string): void {
    this.#place.cluster.settings.log?.(message);
  }

  #put(operation: string, condition: Record<string, string>, call: Call): Request {
    const request = this.#conditional(operation, "PUT", { ...condition, "content-type": "text/plain" }, call);
    return { ...request, params: { ttl: durationText(this.#ttl) }, body: toBytes(this.#holder) };
  }

  /** A write that its condition keeps from being done twice. */
  #conditional(operation: string, method: string, given: Record<string, string>, call: Call): Request {
    const headers = new Headers({ ...given, ...idempotencyHeaders(undefined, call) });
    return { ...this.#request(operation, method), headers, isIdempotent: true };
  }

  #request(operation: string, method: string): Request {
    const { bucket, key, name } = this.#place;
    const isWrite = method !== "GET";
    const target = { bucket, key: toBytes(key), isWrite };
    return { operation: `${operation} ${name}`, method, path: `/v1/kv/${bucket}/${pathOf(key)}`, isWrite, target };
  }
}

function etagOf({ headers }: Answer): string {
  return headers.get("etag") ?? "";
}
