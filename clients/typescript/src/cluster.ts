/** Decides which node gets a request, and whether a failed request is sent again. */

import { responds } from "./connect.js";
import { type Credentials, isPrivate } from "./credentials.js";
import { AnnulusError, type Failure, failed, type Outcome, outcomeOf, type Problem } from "./errors.js";
import { Nodes, type Target } from "./nodes.js";
import { CALL_OPTIONS, checkIfMatch, checkNames, type Duration, milliseconds } from "./options.js";
import { type Call, LONGEST_TIMER, now, Queue, wait } from "./queue.js";
import { Consistencies, isStrongAnswer, notStrong } from "./strong.js";
import { failedHandshake } from "./tls.js";
import { requestIdOf, stepsOf, type Timing, type Trace, traceHeaders } from "./tracing.js";
import { Updates } from "./updates.js";
import { type Key, percentEncode, toBytes, toText } from "./values.js";

export interface Request {
  /** What the request does, for error messages. */
  operation: string;
  method: string;
  path: string;
  isWrite?: boolean;
  /** Whether a write may be sent again after it may have taken effect. */
  isIdempotent?: boolean | undefined;
  /** The bucket and key, so that the request can go to an owner. */
  target?: Target;
  /** For a request that waits for changes: how many milliseconds the node may wait. It does not take the place of others. */
  patience?: number;
  /** Whether it must not wait for the client's other requests. */
  isUrgent?: boolean;
  /** Whether to give up when each node has failed once. */
  isOptional?: boolean;
  /** The part of the request's time that one attempt may take. The default is `ATTEMPT_SHARE`. */
  attemptShare?: number;
  /** Those that are `undefined` are left out. */
  params?: Record<string, Key | number | bigint | boolean | undefined>;
  headers?: Headers;
  body?: Uint8Array | undefined;
}

export interface Answer {
  status: number;
  headers: Headers;
  body: Uint8Array;
  requestId: string | undefined;
}

/** How long a call may take, and who follows it. */
export interface CallOptions {
  /**
   * The time for the whole call, including retries: milliseconds, or text such as `"5s"`. In a call about many keys, it is
   * the time for each request.
   */
  timeout?: Duration;
  /** Aborts the call, which then throws the signal's reason. An aborted write may still take effect. */
  signal?: AbortSignal;
  /** Gets the steps of each request of the call that a node has answered. That includes failures and retries. */
  explain?: (timing: Timing) => void;
}

/** After these, another node may answer otherwise, or the same one a little later. */
export const TRANSIENT = [429, 502, 503, 504];

/** An attempt may take this part of a call's time. So a node that hangs leaves time for the others. */
export const ATTEMPT_SHARE = 0.25;

/** The longest `timeout` that a node accepts. */
const LONGEST_TIMEOUT = 300_000;

/**
 * Milliseconds to wait after all nodes have failed. Doubles each time. Half of it is random, so that clients that
 * failed together do not return together.
 */
const FIRST_PAUSE = 50;
const LONGEST_PAUSE = 1000;

/** The pause after which a call has failed for so long that people wonder: about half a second. */
const WARN_AFTER = 400;

/** Milliseconds between two requests for the list of nodes. */
const LEARN_EVERY = 60_000;

/** Milliseconds to wait for a connection while there are other nodes. `annulus get` and the other commands wait as long. */
const CONNECT_LIMIT = 300;

/** Milliseconds for which `fetch` keeps an unused connection. */
const KEEP_ALIVE = 4000;

const HANDSHAKE_FAILED = "the TLS handshake failed";

/** How a client sends its requests. */
export interface Settings {
  timeout: Duration;
  discover: boolean;
  connections: number;
  /** `undefined` for the global one. */
  fetch: typeof globalThis.fetch | undefined;
  log: ((message: string) => void) | undefined;
  trace: Trace | undefined;
}

/** What is known about a request that has not succeeded yet. */
interface Progress {
  outcome: Outcome | undefined;
  failure: Failure;
  /** The node that the failure is from. */
  source: string;
  attempts: number;
  /** Milliseconds that the nodes ask to wait. */
  askedPause: number;
  mayRetry: boolean;
  /** The nodes that did not accept connections quickly. */
  unreachable: string[];
  /** The nodes whose TLS handshake has failed. A retry would fail in the same way. */
  refusing: string[];
  /** Whether the request was repeated with a new token. */
  hasRenewed: boolean;
}

/** Sends requests to the nodes of one cluster. */
export class Cluster {
  readonly updates = new Updates();
  readonly consistencies = new Consistencies();
  readonly #nodes: Nodes;
  readonly #queue: Queue;
  readonly #timeout: number;
  /** The attempts to connect that are in progress. */
  readonly #connecting = new Map<string, Promise<boolean>>();
  #learnAt = now();
  #hasWarned = false;
  #connectsDirectly = true;

  constructor(
    urls: string | readonly string[],
    readonly settings: Settings,
    readonly credentials: Credentials,
  ) {
    this.#nodes = new Nodes(urls, credentials.wantsTls ? "https" : "http");
    if (this.#nodes.hasTls) credentials.loadTls();
    this.#queue = new Queue(settings.connections);
    this.#timeout = milliseconds(settings.timeout);
  }

  /** `names` are the options of this call besides those of `CallOptions`. */
  begin(options: CallOptions, ...names: string[]): Call {
    checkNames(options, [...names, ...CALL_OPTIONS]);
    checkIfMatch(options);
    const { signal, explain } = options;
    if (explain !== undefined && typeof explain !== "function") {
      throw new TypeError('the option "explain" must be a function, such as console.log. It gets the steps');
    }
    const timeout = options.timeout === undefined ? this.#timeout : milliseconds(options.timeout);
    const end = now() + timeout;
    // In browsers, the caller's trace is only known until the first `await`.
    const { trace } = this.settings;
    return { end, timeout, signal, explain, trace: trace && this.#guard("trace", () => traceHeaders(trace)) };
  }

  /** Calls the function in an option. A mistake there must not fail a request, or hide that a write has succeeded. */
  #guard<T>(option: string, call: () => T): T | undefined {
    try {
      return call();
    } catch (error) {
      (this.settings.log ?? console.warn)(`the function in the option "${option}" failed: ${error}. The call goes on`);
      return undefined;
    }
  }

  /** Sends a request until it succeeds. That a key has no value is a success, too. */
  async send(request: Request, call: Call): Promise<Answer> {
    const attemptLimit = (call.end - now()) * (request.attemptShare ?? ATTEMPT_SHARE);
    const progress: Progress = {
      outcome: request.isWrite ? "none" : undefined,
      failure: { problem: { title: "no time was left to send the request" } },
      source: "no node",
      attempts: 0,
      askedPause: 0,
      mayRetry: true,
      unreachable: [],
      refusing: [],
      hasRenewed: false,
    };
    const isQueued = !request.patience && !request.isUrgent;
    for (let pause = FIRST_PAUSE; ; pause = Math.min(2 * pause, LONGEST_PAUSE)) {
      if (isQueued && !(await this.#queue.enter(call, progress.attempts > 0))) break;
      try {
        const answer = await this.#askAll(request, call, attemptLimit, progress);
        if (answer) return answer;
      } finally {
        if (isQueued) this.#queue.leave();
      }
      // A loop over changes goes on after a failed handshake, so nobody would see the error.
      if (pause >= WARN_AFTER || (request.patience && progress.refusing.length > 0)) this.#warn(progress);
      const time = Math.max(pause * (0.5 + Math.random() / 2), progress.askedPause);
      if (!progress.mayRetry || request.isOptional || now() + time >= call.end) break;
      await wait(time, call.signal);
    }
    const { failure, source, attempts, outcome } = progress;
    const status = failure.status ? `status ${failure.status} from ` : "";
    throw failed(request.operation, failure, outcome, `${status}${source}, attempts: ${attempts}`);
  }

  /** Asks whether a bucket is strong, and fails if it is not. */
  async requireStrong(operation: string, bucket: string, call: Call): Promise<void> {
    const isStrong = await this.#isStrong(bucket, call, {}).catch((error) => {
      if (!(error instanceof AnnulusError)) throw error;
      const { problem, status, requestId } = error;
      throw failed(operation, { problem, status, requestId, cause: error }, "none");
    });
    if (!isStrong) throw notStrong(operation, bucket);
  }

  /** Whether the bucket is strong now. Since the last answer, it may have been declared again as eventual. */
  async #confirm(bucket: string, call: Call): Promise<boolean> {
    try {
      // The write has a place in the queue. With a second one, writes could wait for each other for ever.
      return await this.#isStrong(bucket, call, { isUrgent: true, isOptional: !this.consistencies.isStrong(bucket) });
    } catch (error) {
      if (!(error instanceof AnnulusError)) throw error;
      return false;
    }
  }

  async #isStrong(bucket: string, call: Call, manner: Pick<Request, "isUrgent" | "isOptional">): Promise<boolean> {
    const request = { operation: `read the declaration of ${bucket}`, method: "GET", path: `/v1/buckets/${bucket}` };
    const answer = await this.send({ ...request, ...manner }, call).catch((error) => {
      if (!(error instanceof AnnulusError) || error.status !== 404) throw error;
      return undefined;
    });
    return this.consistencies.learnFromDeclaration(bucket, answer);
  }

  /** Says once why a program seems to hang. */
  #warn({ failure, source }: Progress): void {
    if (this.settings.log || this.#hasWarned || failure.status || failure.problem.outcome !== "none") return;
    this.#hasWarned = true;
    const { title, detail } = failure.problem;
    console.warn(`annulus: ${title}: ${detail} (${source}). Calls try again until their timeout`);
  }

  /** Sends a request to one node after the other, until one of them succeeds. */
  async #askAll(request: Request, call: Call, limit: number, progress: Progress): Promise<Answer | undefined> {
    const tried: string[] = [];
    const isFirstRound = progress.attempts === 0;
    const bucket = request.target?.bucket;
    const hasKey = bucket !== undefined && request.headers?.has("idempotency-key") === true;
    progress.askedPause = 0;
    while (now() < call.end) {
      call.signal?.throwIfAborted();
      const isStrong = bucket !== undefined && this.consistencies.isStrong(bucket);
      const node = this.#nodes.pick(tried, request.target, { isStrong });
      if (node === undefined) return undefined;
      tried.push(node);
      progress.attempts += 1;
      // If no node accepts connections quickly, the network may be slow. So the next round waits longer.
      const canConnect = !isFirstRound || (await this.#canConnect(node));
      if (!canConnect) progress.unreachable.push(node);
      const time = Math.min(limit, call.end - now()) + (request.patience ?? 0);
      const sent = this.credentials.authorization();
      const result = canConnect ? await this.#attempt(request, node, time, call) : this.#unreachable(node);
      if ("body" in result) {
        // `fetch` reaches it nevertheless, for example through a proxy.
        if (progress.unreachable.includes(node)) this.#connectsDirectly = false;
        if (bucket) this.consistencies.learnFromAnswer(bucket, result);
        if (!request.isUrgent) await this.#learn(node);
        return result;
      }
      // An answer says more than a failure to connect to another node.
      if (result.status || !progress.failure.status) [progress.failure, progress.source] = [result, node];
      const mayBeDone = request.isWrite && outcomeOf(result) === "unknown";
      if (mayBeDone) progress.outcome = "unknown";
      // All attempts with one idempotency key get the same answer.
      else if (result.status === 412 && hasKey && isStrong) progress.outcome = "none";
      if (result.status === 401 && (sent ? !isPrivate(node) : this.credentials.isAnonymous)) {
        const advice = sent
          ? "The token was not sent, because the URL does not begin with https://"
          : "This client has no token. Pass token, tokenFile or cert, or set ANNULUS_TOKEN";
        result.problem.detail = [result.problem.detail, advice].filter(Boolean).join(". ");
      } else if (result.status === 401 && !progress.hasRenewed && this.credentials.renew(sent)) {
        progress.hasRenewed = true;
        tried.pop();
        continue;
      }
      if (result.problem.title === HANDSHAKE_FAILED) progress.refusing.push(node);
      const isHopeless = this.#nodes.urls.every((url) => progress.refusing.includes(url));
      const isTransient = result.status ? TRANSIENT.includes(result.status) : !isHopeless;
      // A second write could count twice, or undo a newer change of another client. Strong buckets prevent that.
      progress.mayRetry =
        isTransient && (!mayBeDone || request.isIdempotent === true || (hasKey && (await this.#confirm(bucket, call))));
      if (!progress.mayRetry) return undefined;
      progress.askedPause = Math.max(progress.askedPause, result.retryAfter || 0);
      const { title, detail } = result.problem;
      const reason = [title, detail].filter(Boolean).join(": ");
      this.settings.log?.(`${request.operation}: ${reason} (${node}, attempt ${progress.attempts}). It is tried again`);
    }
    return undefined;
  }

  /** Returns `false` if the node does not accept connections quickly, and there are others. */
  async #canConnect(node: string): Promise<boolean> {
    // A given `fetch` may reach nodes in its own way. And a node that has just answered is still connected.
    const isDirect = !this.settings.fetch && !isBrowser() && this.#connectsDirectly;
    if (!isDirect || this.#nodes.urls.length < 2 || this.#nodes.hasAnswered(node, KEEP_ALIVE)) return true;
    const connecting = this.#connecting.get(node) ?? responds(node, CONNECT_LIMIT);
    this.#connecting.set(node, connecting);
    const result = await connecting;
    this.#connecting.delete(node);
    return result;
  }

  #unreachable(node: string): Failure {
    this.#nodes.failed(node);
    const detail = `no connection in ${CONNECT_LIMIT} ms`;
    return { problem: { title: "cannot connect", detail, outcome: "none" } };
  }

  async #attempt(request: Request, node: string, limit: number, call?: Call): Promise<Answer | Failure> {
    const { signal, explain, trace = [] } = call ?? {};
    const params = { ...request.params };
    if (explain) params.explain = true;
    if (request.path.startsWith("/v1/kv/") || params.atomic) {
      // The node stops a little earlier, so that its answer still arrives and says what became of a write.
      params.timeout = `${Math.min(Math.ceil(limit * 0.9), LONGEST_TIMEOUT)}ms`;
    }
    const query = Object.entries(params)
      .filter(([, value]) => value !== undefined)
      .map(
        ([name, value]) => `${name}=${percentEncode(toBytes(typeof value === "object" ? value : String(value), name))}`,
      )
      .join("&");
    const timeout = AbortSignal.timeout(Math.min(Math.ceil(limit), LONGEST_TIMER));
    const authorization = this.credentials.authorization();
    const hasToken = authorization && isPrivate(node);
    const added: [string, string][] = hasToken ? [...trace, ["authorization", authorization]] : trace;
    try {
      // Browsers refuse a call as a method of another object.
      const { fetch = this.credentials.fetchFor(node) ?? globalThis.fetch } = this.settings;
      const response = await fetch(`${node}${request.path}${query && `?${query}`}`, {
        method: request.method,
        headers: added.length > 0 ? new Headers([...(request.headers ?? []), ...added]) : request.headers,
        // Nodes send no redirects. One could take a token elsewhere, or turn a write into a read that seems to succeed.
        redirect: "manual",
        body: request.body as Uint8Array<ArrayBuffer>,
        cache: "no-store", // Otherwise browsers may answer reads themselves, with old values.
        signal: signal ? AbortSignal.any([timeout, signal]) : timeout,
      });
      const { headers } = response;
      const status = response.type === "opaqueredirect" ? 302 : response.status; // Browsers hide the status.
      const body = new Uint8Array(await response.arrayBuffer());
      this.#nodes.answered(node);
      const requestId = requestIdOf(headers);
      if (explain) {
        const timing = { operation: request.operation, url: node, status, requestId, steps: stepsOf(headers) };
        this.#guard("explain", () => explain(timing));
      }
      // A 404 for an unknown path or bucket has no context.
      const isMissingKey = status === 404 && (headers.has("annulus-context") || isStrongAnswer(headers));
      if (status <= 300 || status === 304 || isMissingKey) return { status, headers, body, requestId };
      const retryAfter = 1000 * Number(headers.get("retry-after"));
      return { problem: problemOf(response, body), status, requestId, retryAfter };
    } catch (cause) {
      signal?.throwIfAborted();
      this.#nodes.failed(node);
      this.#learnAt = Math.min(this.#learnAt, now()); // The cluster may have changed.
      return { problem: describe(cause, timeout.aborted), cause };
    }
  }

  /** Asks the node that has just answered for the list of nodes. A failure changes nothing. */
  async #learn(node: string): Promise<void> {
    if (!this.settings.discover || now() < this.#learnAt) return;
    this.#learnAt = now() + LEARN_EVERY;
    const cluster = await this.#ask(node, "/v1/cluster");
    if (!Array.isArray(cluster?.nodes)) return;
    this.#nodes.learn(cluster.nodes, cluster.node);
    if (cluster.nodes.length < 2 || cluster.epoch === this.#nodes.epoch) return;
    // No request waits for this: without the ring, the nodes forward requests to the owners.
    void this.#ask(node, "/v1/ring").then((ring) => ring && this.#nodes.learnRing(ring));
  }

  async #ask(node: string, path: string) {
    const result = await this.#attempt({ operation: `get ${path}`, method: "GET", path }, node, 1000);
    try {
      return "body" in result ? JSON.parse(toText(result.body)) : undefined;
    } catch {
      return undefined;
    }
  }
}

/** Browsers have a `location`. There, pages cannot use nodes of another origin. */
export const isBrowser = () => "location" in globalThis;

/** The problem document in an answer. */
function problemOf(response: Response, body: Uint8Array): Problem {
  if (response.type === "opaqueredirect" || [301, 302, 303, 307, 308].includes(response.status)) {
    // A URL may have secrets before an "@" and after a "?".
    const location = response.headers.get("location")?.replace(/[?#].*|(?<=\/\/)[^/]*@/g, "");
    return {
      title: `the answer is a redirect${location ? ` to ${location}` : ""}`,
      detail: "the client follows none. Give it the final URL of the nodes",
    };
  }
  try {
    const problem = JSON.parse(toText(body));
    if (problem.title) return problem;
  } catch {}
  // For example the error page of a proxy.
  return { title: response.statusText || "error", detail: new TextDecoder().decode(body).slice(0, 200).trim() };
}

/** Describes a request without an answer, like a problem document. */
function describe(error: unknown, isTimeout: boolean): Problem {
  if (isTimeout) return { title: "no answer in time", outcome: "unknown" };
  // Node.js has the reason in `cause`, and several reasons if the host has several addresses. Browsers give no reason,
  // so there the outcome is always unknown.
  const { cause } = error as { cause?: { message?: string; code?: string; syscall?: string; errors?: Error[] } };
  const reason: typeof cause = cause?.errors?.[0] ?? cause;
  const handshake = failedHandshake(reason);
  if (handshake) return { title: HANDSHAKE_FAILED, detail: handshake, outcome: "none" };
  const isUnconnected =
    reason?.syscall === "connect" ||
    reason?.syscall === "getaddrinfo" ||
    reason?.code === "UND_ERR_CONNECT_TIMEOUT" ||
    reason?.message?.includes("before secure TLS connection was established");
  return {
    title: isUnconnected ? "cannot connect" : "the connection broke",
    detail: reason?.message ?? String(error),
    outcome: isUnconnected ? "none" : "unknown",
  };
}
