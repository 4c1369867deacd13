/** Follows the changes of a bucket: page after page, from any node, and again after failures. */

import type { CallOptions, Cluster, Request } from "./cluster.js";
import { TRANSIENT } from "./cluster.js";
import { AnnulusError, failed, TokenTooOldError, UnauthenticatedError } from "./errors.js";
import { toJson } from "./json.js";
import { checkNames, type Duration, milliseconds } from "./options.js";
import { now, wait } from "./queue.js";
import { ABSENT } from "./strong.js";
import {
  decodeVersion,
  type Entry,
  entryOf,
  type Key,
  type Merge,
  type Served,
  type StoredVersion,
  servedOf,
  textOrBytes,
  toBase64,
  toBinary,
  toBytes,
  toText,
} from "./values.js";

export interface ChangesOptions {
  /**
   * Where to begin. `"now"`: with the changes after this call. `"beginning"`: with the present keys, and all changes
   * follow. Or the `token` of an earlier iteration. The default is `"now"`, and `"beginning"` for a new consumer.
   */
  since?: "now" | "beginning" | (string & {}) | 0;
  /**
   * A name under which the cluster stores what was processed. The next iteration with this name continues there. Then
   * `since` applies only to a new consumer.
   */
  consumer?: string;
  /** Only changes of keys that begin with this. */
  prefix?: Key;
  /** `"2/8"` is the second of eight parts. Eight readers can share the work, and each key belongs to one of them. */
  part?: string;
  /** `false` leaves out the values. The default is `true`. */
  values?: boolean;
  /** Ends the iteration when no change has come for so long, and with `0` when it has returned all until now. */
  timeout?: Duration;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

/** The new state of a key. Several changes in a short time may be one. */
export interface Change<T> extends Entry<T> {
  /** Text, or `Uint8Array` if it is not UTF-8. */
  key: string;
  /** A change that is repeated has the same `id`. */
  id: string;
  /** Whether the key has no value any more. */
  isDeleted: boolean;
  /** Why the key has no value any more. */
  reason: "deleted" | "expired" | undefined;
}

/** The bucket that is followed. */
export interface Source<T> {
  name: string;
  cluster: Cluster;
  merge: Merge<T> | undefined;
  /** Makes the bucket's type of what is stored. */
  convert: (value: unknown) => T;
}

/** Milliseconds that a node may wait for a change. Then it answers, which shows that it is alive. */
const LONGEST_WAIT = 10_000;

/** Changes that the reader gets with one request. */
const FIRST_PAGE = 16;
const LARGEST_PAGE = 1000;

/** Milliseconds that a reader should need for a page. If it crashes, it gets the changes of the page again. */
const PAGE_TIME = 500;

/** Milliseconds between two stored positions. Without changes, a new position only frees the logs of the nodes. */
const STORE_EVERY = 1000;
const STORE_EVERY_IDLE = 60_000;

/**
 * Milliseconds to wait for a new token in the token file, and between two reads of it.
 * `annulus account token NAME > file` ends open requests before it writes the file.
 */
const TOKEN_WAIT = 10_000;
const TOKEN_PAUSE = 100;

type Event = StoredVersion & {
  op: string;
  key: string | { base64: string };
  id: string;
  etag?: string;
  context?: string;
  revision?: number;
  whole?: boolean;
  reason?: "deleted" | "expired";
  versions?: StoredVersion[];
  state?: string;
  token?: string;
  error?: { status?: number };
};

interface Page {
  events: Event[];
  served: Served;
}

/**
 * The changes of a bucket, for `for await`. A change counts as processed when the loop asks for the next one. After the
 * end of a loop, another one over the same object continues with the next change.
 */
export class Changes<T> implements AsyncIterableIterator<Change<T>> {
  readonly #source: Source<T>;
  readonly #options: ChangesOptions;
  readonly #name: string;
  #beginning: Promise<string> | undefined;
  /** Everything before it was processed. */
  #token: string | undefined;
  /** The token at the end of the present page. */
  #nextToken: string | undefined;
  /** Those among the latest tokens that are not in the middle of an atomic batch. */
  #wholeTokens: (string | undefined)[] = [];
  /** Who has sent the present page. */
  #served: Served = {};
  #limit = FIRST_PAGE;
  /** The rest of the page. */
  #rest: Event[] = [];
  /** The changes after `#token` that the reader has. */
  #returned: string[] = [];
  /** How many of them were processed. */
  #processed = 0;
  /** When the reader got the first of them, and when `#locate` last looked for the position. */
  #beganAt = now();
  #locatedAt = now();
  #isSnapshot = false;
  #running: AsyncGenerator<Change<T>, void, void> | undefined;
  #stop = new AbortController();
  #stored: string | undefined;
  #storedAt = now();
  /** Whether there were changes since the last stored position. */
  #hasNews = false;
  /** Whether a node has accepted the client's credentials. */
  #wasAccepted = false;

  constructor(source: Source<T>, options: ChangesOptions) {
    checkNames(options, ["since", "consumer", "prefix", "part", "values", "timeout", "signal"]);
    toBytes(options.prefix ?? "", "the prefix");
    if (options.timeout !== undefined) milliseconds(options.timeout);
    if (options.consumer !== undefined) checkName("consumer", options.consumer);
    this.#source = source;
    this.#options = options;
    this.#name = `changes of ${source.name}`;
    this.#beginning = this.#begin();
    this.#beginning.catch(() => {}); // The loop throws it.
  }

  /**
   * Stands for the changes that were processed. Pass it as `since`. During a loop, it may lag behind by about a second.
   * After `break`, it stands for all changes before the latest one.
   */
  get token(): string | undefined {
    return this.#token;
  }

  /** Whether the changes up to `token` are known to have no part of an atomic batch without the rest. */
  get isWhole(): boolean {
    return this.#wholeTokens.includes(this.#token);
  }

  /** As `region` of an entry, for the latest page of changes, even an empty one. */
  get region(): string | undefined {
    return this.#served.region;
  }

  /** As `behindSeconds` of an entry, for the same page. */
  get behindSeconds(): number | undefined {
    return this.#served.behindSeconds;
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async next(): Promise<IteratorResult<Change<T>, undefined>> {
    this.#running ??= this.#follow();
    let isDone = true;
    try {
      const result = await this.#running.next();
      isDone = result.done === true;
      return result.done ? { done: true, value: undefined } : result;
    } finally {
      if (isDone) this.#running = undefined;
    }
  }

  /** Ends the iteration, also while it waits for a change. `break` calls this. */
  async return(): Promise<IteratorResult<Change<T>, undefined>> {
    this.#stop.abort();
    await this.#running?.return();
    this.#running = undefined;
    this.#stop = new AbortController();
    return { done: true, value: undefined };
  }

  async *#follow(): AsyncGenerator<Change<T>, void, void> {
    const { timeout, signal: given } = this.#options;
    const signal = given ? AbortSignal.any([given, this.#stop.signal]) : this.#stop.signal;
    const limit = timeout === undefined ? Number.POSITIVE_INFINITY : milliseconds(timeout);
    let end = now() + limit;
    try {
      this.#beginning ??= this.#begin();
      this.#token ??= await this.#beginning;
      this.#processed = this.#returned.length; // Those of an earlier loop.
      while (!signal.aborted) {
        for (let event = this.#rest.shift(); event; event = this.#rest.shift()) {
          this.#returned.push(identityOf(event));
          yield this.#change(event);
          this.#processed = this.#returned.length;
          end = now() + limit;
          if (signal.aborted) return;
          await this.#storeWithinPage(signal);
        }
        this.#endPage();
        await this.#store(signal);
        const longest = this.#hasNews && this.#options.consumer ? STORE_EVERY : LONGEST_WAIT;
        const page = await this.#read(Math.max(0, Math.min(longest, end - now())), signal);
        if (!page) continue;
        this.#beginPage(page);
        if (this.#rest.length > 0 || this.#isSnapshot || now() < end) continue;
        if (this.#options.part === undefined || this.#limit === LARGEST_PAGE) return;
        // The token may be from within a snapshot. There, a small page can lack keys of this part.
        this.#limit = LARGEST_PAGE;
      }
    } catch (error) {
      if (!this.#token) this.#beginning = undefined;
      if (!signal.aborted) throw error;
    } finally {
      await this.#locate();
      await this.#store(undefined);
    }
  }

  #beginPage({ events, served }: Page): void {
    this.#served = served;
    for (const event of events) {
      if (event.token !== undefined) this.#nextToken = event.token;
      else if (event.op === "snapshot") this.#isSnapshot = event.state === "begin";
      else this.#rest.push(event);
    }
    this.#hasNews ||= this.#rest.length > 0;
    this.#beganAt = this.#locatedAt = now();
  }

  /** All changes of the page were processed. */
  #endPage(): void {
    this.#token = this.#nextToken ?? this.#token;
    const count = this.#returned.length;
    if (count > 0) {
      const fitting = Math.floor((count * PAGE_TIME) / Math.max(now() - this.#beganAt, 1));
      this.#limit = Math.max(1, Math.min(fitting, 2 * this.#limit, LARGEST_PAGE));
      this.#returned = [];
      this.#processed = 0;
    } else if (this.#isSnapshot) this.#limit = Math.min(2 * this.#limit, LARGEST_PAGE);
  }

  /** Without this, a slow reader would never get on if it always crashed before the end of a page. */
  async #storeWithinPage(signal: AbortSignal): Promise<void> {
    if (this.#rest.length === 0 || now() - Math.max(this.#locatedAt, this.#storedAt) < STORE_EVERY) return;
    await this.#locate();
    await this.#store(signal);
  }

  /** Moves the token to the end of the processed changes, also within a page. If that fails, some are repeated. */
  async #locate(): Promise<void> {
    this.#locatedAt = now();
    const processed = this.#returned.slice(0, this.#processed);
    if (this.#rest.length === 0 && processed.length === this.#returned.length) {
      this.#token = this.#nextToken ?? this.#token;
      return;
    }
    if (processed.length === 0) return;
    try {
      const { events } = await this.#send({ since: this.#token, limit: `${processed.length}` }, 0, undefined);
      // If a key has changed again, the same number of changes ends elsewhere.
      const found = new Set(events.filter((event) => event.id !== undefined).map(identityOf));
      if (found.size !== processed.length || !processed.every((change) => found.has(change))) return;
      this.#token = events.at(-1)?.token ?? this.#token;
      this.#returned.splice(0, processed.length);
      this.#processed = 0;
      this.#beganAt = now();
    } catch (error) {
      this.#source.cluster.settings.log?.(`${(error as Error).message} The position stays at an earlier change`);
    }
  }

  /** Where to begin: a token, or `"0"` for the present state. */
  async #begin(): Promise<string> {
    const { consumer, since = "now" } = this.#options;
    if (consumer !== undefined) return this.#position(consumer);
    if (since === "now") return this.#now();
    return since === "beginning" || since === 0 ? "0" : since;
  }

  async #now(): Promise<string> {
    const { events } = await this.#send({ since: "now" }, 0, this.#options.signal);
    return events.at(-1)?.token ?? "0";
  }

  /** What the cluster knows about a consumer. Creates it if necessary. */
  async #position(consumer: string): Promise<string> {
    const { cluster, name: bucket } = this.#source;
    const { prefix = "", part = "1/1", since, signal } = this.#options;
    const request: Request = {
      operation: `read consumer ${consumer}`,
      method: "GET",
      path: `/v1/consumers/${consumer}`,
    };
    let found: { bucket: string; prefix: string | { base64: string }; part: string; token: string | null };
    try {
      found = JSON.parse(toText((await cluster.send(request, cluster.begin(signal ? { signal } : {}))).body));
    } catch (error) {
      if (!(error instanceof AnnulusError) || error.status !== 404) throw error;
      const token =
        since === "now" ? await this.#now() : typeof since === "string" && since !== "beginning" ? since : "0";
      const name = typeof prefix === "string" ? prefix : { base64: toBase64(prefix) };
      await this.#put(consumer, token === "0" ? { part, prefix: name } : { token });
      return token;
    }
    const isSame = toBinary(textOrBytes(found.prefix)) === toBinary(prefix) && found.part === part;
    if (found.bucket !== bucket || !isSame) {
      throw new TypeError(
        `consumer "${consumer}" follows bucket ${found.bucket} with prefix ${JSON.stringify(found.prefix)} and part ` +
          `${found.part}. Use another name, or delete it with client.deleteConsumer()`,
      );
    }
    this.#wasAccepted = true;
    this.#stored = found.token ?? undefined;
    return found.token ?? "0";
  }

  async #put(consumer: string, members: object): Promise<void> {
    const { cluster, name: bucket } = this.#source;
    const request: Request = {
      operation: `store consumer ${consumer}`,
      method: "PUT",
      path: `/v1/consumers/${consumer}`,
      isWrite: true,
      isIdempotent: true,
      body: toBytes(toJson({ bucket, ...members })),
    };
    await cluster.send(request, cluster.begin({}));
    this.#wasAccepted = true;
  }

  /** Stores the position of a consumer, if it is time for that. At the end of a loop, there is no `signal`. */
  async #store(signal: AbortSignal | undefined): Promise<void> {
    const isEnd = signal === undefined;
    const { consumer } = this.#options;
    const token = this.#token;
    const isDue = isEnd || now() - this.#storedAt >= (this.#hasNews ? STORE_EVERY : STORE_EVERY_IDLE);
    if (consumer === undefined || !token || token === "0" || token === this.#stored || !isDue) return;
    this.#storedAt = now();
    try {
      await this.#renewing(signal, () => this.#put(consumer, { token }));
      this.#stored = token;
      this.#hasNews = this.#rest.length > 0;
    } catch (error) {
      // Without the position, only some changes are repeated.
      if (!isEnd && !isTransient(error)) throw error;
      this.#source.cluster.settings.log?.(`${(error as Error).message} The consumer keeps its earlier position`);
    }
  }

  /** Reads the next page. Returns `undefined` if no node could answer, after a pause. */
  async #read(time: number, signal: AbortSignal): Promise<Page | undefined> {
    const { values = true, consumer } = this.#options;
    const include = values ? "value" : undefined;
    const poll = time >= 1 ? { mode: "poll", timeout: `${Math.floor(time)}ms` } : {};
    try {
      return await this.#send({ since: this.#token, limit: `${this.#limit}`, include, ...poll }, time, signal);
    } catch (error) {
      if (error instanceof TokenTooOldError) {
        const first = consumer
          ? `Call client.deleteConsumer("${consumer}"), and follow the bucket again.`
          : 'Follow the bucket again with { since: "beginning" }.';
        error.message += ` ${first} This returns all present keys. Those that it does not return are deleted`;
      }
      if (!isTransient(error) || this.#options.timeout !== undefined) throw error;
      this.#source.cluster.settings.log?.(`${(error as Error).message} It is tried again`);
      await wait(1000, signal);
      return undefined;
    }
  }

  async #send(params: Request["params"], time: number, signal: AbortSignal | undefined): Promise<Page> {
    const { cluster, name } = this.#source;
    const { prefix, part } = this.#options;
    const request: Request = {
      operation: this.#name,
      method: "GET",
      path: `/v1/changes/${name}`,
      params: { ...params, prefix, part },
      patience: time + 1,
    };
    const options: CallOptions = signal ? { signal } : {};
    return this.#renewing(signal, async () => {
      const call = cluster.begin(options);
      const answer = await cluster.send(request, { ...call, end: call.end + time });
      const { body, requestId } = answer;
      this.#wasAccepted = true;
      const events: Event[] = toText(body)
        .split("\n")
        .filter(Boolean)
        .map((line) => JSON.parse(line));
      const error = events.find((event) => event.error)?.error;
      const inUse = [this.#token, this.#nextToken].filter((token) => this.#wholeTokens.includes(token));
      this.#wholeTokens = [...inUse, ...events.filter((event) => event.whole).map((event) => event.token)];
      if (!error) return { events, served: servedOf(answer) };
      throw failed(this.#name, { problem: { ...error }, status: error.status ?? 503, requestId }, undefined);
    });
  }

  /** Repeats a refused request as soon as the token file has another token. Waits for that only with a `signal`. */
  async #renewing<R>(signal: AbortSignal | undefined, send: () => Promise<R>): Promise<R> {
    const { credentials } = this.#source.cluster;
    const mayWait = signal && credentials.hasTokenFile && milliseconds(this.#options.timeout ?? 1) > 0;
    for (;;) {
      const sent = credentials.authorization();
      try {
        return await send();
      } catch (error) {
        if (!(error instanceof UnauthenticatedError)) throw error;
        const end = now() + TOKEN_WAIT;
        while (!credentials.renew(sent)) {
          if (!mayWait || !this.#wasAccepted || now() >= end) throw error;
          await wait(TOKEN_PAUSE, signal);
        }
      }
    }
  }

  #change(event: Event): Change<T> {
    const { merge, convert, name } = this.#source;
    const key = textOrBytes(event.key) as string;
    const isDeleted = event.op === "delete";
    const versions = (isDeleted ? [] : (event.versions ?? [event])).map((stored) => {
      const version = decodeVersion<unknown>(stored);
      return { ...version, value: (stored.value === undefined ? undefined : convert(version.value)) as T };
    });
    const { id, reason, etag, revision, context = isDeleted ? ABSENT : String(revision) } = event;
    const facts = { name: `${name}/${key}`, versions, context, etag, key, id, isDeleted, reason };
    const served = this.#served.region !== undefined && this.#served;
    return entryOf({ ...facts, ...served, ...(revision !== undefined && { revision }) }, merge);
  }
}

/** A change that is repeated has the same identity. */
function identityOf({ key, id }: Event): string {
  return JSON.stringify([key, id]);
}

function isTransient(error: unknown): boolean {
  return error instanceof AnnulusError && (!error.status || TRANSIENT.includes(error.status));
}

/** Checks the name of a bucket or consumer. */
export function checkName(kind: string, name: string): void {
  if (!/^[\w.-]{1,64}$/.test(name) || /^\.\.?$/.test(name)) {
    throw new TypeError(
      `invalid ${kind} name "${name}": use 1 to 64 characters of a-z A-Z 0-9 . _ -, but not "." or ".."`,
    );
  }
}
