/** The client of a cluster, and its sessions. */

import { Accounts } from "./accounts.js";
import { Bucket, CounterBucket, MapBucket, SetBucket } from "./buckets.js";
import { checkName } from "./changes.js";
import { type CallOptions, Cluster, isBrowser } from "./cluster.js";
import { type CredentialOptions, Credentials } from "./credentials.js";
import { AnnulusError } from "./errors.js";
import {
  type BucketSize,
  type ClusterEvent,
  eventsOf,
  type Groups,
  type History,
  historyOf,
  type Overview,
  overviewOf,
  sizesOf,
} from "./inspect.js";
import { toJson } from "./json.js";
import { type Declaration, declarationOf, SessionState } from "./keys.js";
import { Links } from "./links.js";
import type { Node, Region } from "./nodes.js";
import { checkList, checkNames, consent, type Duration } from "./options.js";
import type { Call } from "./queue.js";
import type { Trace } from "./tracing.js";
import { type Key, type Merge, textOrBytes, toBytes, toText } from "./values.js";

export interface ClientOptions extends CredentialOptions {
  /**
   * How long a call may take, including all retries: milliseconds, or text such as `"5s"`. The default is 10 seconds.
   */
  timeout?: Duration;
  /**
   * Whether to learn the other nodes from the given ones. Set it to `false` if the client cannot reach the addresses by
   * which the nodes know each other. The default is `true`, except in browsers.
   */
  discover?: boolean;
  /**
   * Sends the requests. Use it to add headers, for example. The default is the global `fetch`. It decides about TLS
   * itself, so the client uses no authority or certificate with it.
   */
  fetch?: typeof globalThis.fetch;
  /**
   * How many requests the client sends at the same time. Further calls wait in the order in which they came, and their
   * `timeout` includes this time. The default is 64, and 6 in browsers.
   */
  connections?: number;
  /**
   * Is told why a request is tried again. For example `console.warn`, or a method of your logger. The messages contain no
   * secrets.
   */
  log?: (message: string) => void;
  /**
   * Makes requests part of a distributed trace. At the start of each call, the client calls it with an empty object. It
   * sends the `traceparent` and `tracestate` that the function puts there. With OpenTelemetry, use
   * `(headers) => propagation.inject(context.active(), headers)`.
   */
  trace?: Trace;
}

/** A named consumer of changes. See `ChangesOptions`. */
export interface Consumer {
  consumer: string;
  bucket: string;
  prefix: Key;
  part: string;
  /** It has processed everything before it. `null` if it begins with the present keys. */
  token: string | null;
  /** When the position was stored last. */
  updated: Date;
  /** About how much the log of the node has grown since then. `null` if this node cannot continue there. */
  behindBytes: number | null;
}

/** A consumer in JSON. */
type StoredConsumer = Omit<Consumer, "prefix" | "updated" | "behindBytes"> & {
  prefix: string | { base64: string };
  updated: string;
  behind_bytes: number | null;
};

/** A region in JSON. */
type StoredRegion = Pick<Region, "region" | "nodes" | "state"> & {
  away_since: string | null;
  behind_seconds: number;
  behind_bytes: number;
  round_trip_ms: number | null;
};

/** JavaScript would ignore an argument that is not declared, and with it the options of a program. */
type NoOptions = Record<string, never>;

/** What a client and a session have in common: access to buckets. */
abstract class Buckets {
  constructor(
    protected readonly cluster: Cluster,
    protected readonly state?: SessionState,
  ) {}

  /** A bucket of values of type `T`. `merge(a, b)` makes one value of two that were written concurrently. */
  bucket<T = unknown>(name: string, options: { merge?: Merge<T> } = {}): Bucket<T> {
    checkNames(options, ["merge"]);
    const { merge } = options;
    return new Bucket<T>(name, this.cluster, this.state, merge);
  }

  /** A bucket of counters. */
  counters(name: string, options: NoOptions = {}): CounterBucket {
    checkNames(options, []);
    return new CounterBucket(name, this.cluster, this.state);
  }

  /** A bucket of sets. */
  sets<E extends Key = string>(name: string, options: NoOptions = {}): SetBucket<E> {
    checkNames(options, []);
    return new SetBucket<E>(name, this.cluster, this.state);
  }

  /** A bucket of maps. */
  maps<V extends Key = string>(name: string, options: NoOptions = {}): MapBucket<V> {
    checkNames(options, []);
    return new MapBucket<V>(name, this.cluster, this.state);
  }
}

/** A client of one cluster. `urls` are one or more nodes. The client learns the others from them. */
export class Client extends Buckets {
  /** The accounts and revoked certificates. Only for administrators. */
  readonly accounts: Accounts;
  /** The links to other clusters. Reading them needs the right to monitor, and changing them an administrator. */
  readonly links: Links;

  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    const credentials = ["token", "tokenFile", "ca", "cert", "key"];
    checkNames(options, ["timeout", "discover", "connections", "fetch", "log", "trace", ...credentials]);
    const { timeout = 10_000, discover = !isBrowser(), connections = isBrowser() ? 6 : 64, fetch, log } = options;
    const settings = { timeout, discover, connections, fetch, log, trace: options.trace };
    super(new Cluster(urls, settings, new Credentials(options, fetch)));
    this.accounts = new Accounts(this.cluster);
    this.links = new Links(this.cluster);
  }

  /** Begins a session, or continues the one with this token. */
  session(token = "new", options: NoOptions = {}): Session {
    checkNames(options, []);
    return new Session(this.cluster, new SessionState(token));
  }

  /** Returns all buckets: those that are declared, and those that hold keys. */
  async buckets(options: CallOptions = {}): Promise<Declaration[]> {
    const { buckets } = await this.#read("buckets", "/v1/buckets", options);
    return buckets.map(declarationOf);
  }

  /** Returns the nodes of the cluster and their states, as one of them sees it. */
  async nodes(options: CallOptions = {}): Promise<Node[]> {
    return (await this.#read("nodes", "/v1/cluster", options)).nodes;
  }

  /** Returns the regions, and how far each is behind the region of the node that answers. */
  async regions(options: CallOptions = {}): Promise<Region[]> {
    const { regions } = await this.#read("regions", "/v1/regions", options);
    return regions.map(({ region, nodes, state, ...members }: StoredRegion) => ({
      region,
      nodes,
      state,
      awaySince: members.away_since === null ? undefined : new Date(members.away_since),
      behindSeconds: members.behind_seconds,
      behindBytes: members.behind_bytes,
      roundTripMs: members.round_trip_ms ?? undefined,
    }));
  }

  /** Forms a cluster of so many empty nodes, unless it exists. Returns its nodes. Needs an administrator. */
  async init(nodes: number, options: CallOptions = {}): Promise<string[]> {
    const path = `/v1/cluster/init?nodes=${encodeURIComponent(nodes)}`;
    const request = { operation: "init", method: "POST", path, isWrite: true, isIdempotent: true };
    const { body } = await this.cluster.send(request, this.cluster.begin(options));
    return JSON.parse(toText(body)).nodes.map((node: Node) => node.name);
  }

  /** Returns what all nodes report about themselves, and what needs attention. Needs the right to monitor. */
  async overview(options: CallOptions = {}): Promise<Overview> {
    const request = { operation: "overview", method: "GET", path: "/v1/overview" };
    return overviewOf((await this.cluster.send(request, this.cluster.begin(options))).body);
  }

  /** Returns the load of the last hour, of one `node` or of all. Needs the right to monitor. */
  async history(options: CallOptions & { node?: string } = {}): Promise<History> {
    const call = this.cluster.begin(options, "node");
    const query = options.node === undefined ? "" : `?node=${encodeURIComponent(options.node)}`;
    const request = { operation: "history", method: "GET", path: `/v1/history${query}` };
    return historyOf((await this.cluster.send(request, call)).body);
  }

  /** Returns what the node that answers has seen happen, the latest first. Needs the right to monitor. */
  async events(options: CallOptions = {}): Promise<ClusterEvent[]> {
    const request = { operation: "events", method: "GET", path: "/v1/events" };
    return eventsOf((await this.cluster.send(request, this.cluster.begin(options))).body);
  }

  /** Estimates the sizes of buckets from samples of their keys. Needs the right to monitor. */
  async bucketSizes(options: CallOptions = {}): Promise<BucketSize[]> {
    const request = { operation: "bucket sizes", method: "GET", path: "/v1/sizes" };
    return sizesOf((await this.cluster.send(request, this.cluster.begin(options))).body);
  }

  /** Returns the last events of the node that answers, as JSON lines. Only for administrators. */
  async recording(options: CallOptions = {}): Promise<string> {
    const request = { operation: "recording", method: "GET", path: "/v1/recording" };
    return toText((await this.cluster.send(request, this.cluster.begin(options))).body);
  }

  /** Returns the named consumers of changes, and how far they have come. */
  async consumers(options: CallOptions = {}): Promise<Consumer[]> {
    const { consumers } = await this.#read("consumers", "/v1/consumers", options);
    return consumers.map(({ behind_bytes: behindBytes, prefix, updated, ...members }: StoredConsumer) => {
      return { ...members, prefix: textOrBytes(prefix), updated: new Date(updated), behindBytes };
    });
  }

  /** Returns the regions that store the buckets without `regions`. The list is empty if all do. */
  async pinnedRegions(options: CallOptions = {}): Promise<string[]> {
    return (await this.#read("pinned regions", "/v1/ring", options)).pin ?? [];
  }

  /**
   * Keeps the buckets without `regions` in these regions. An empty list allows all. Only for administrators.
   *
   * Returns the ID of the change of the ring. The copies move in the background.
   */
  async pin(regions: readonly string[], options: CallOptions = {}): Promise<string> {
    checkList(regions, "the regions");
    return this.#changeRing("pin the ring", { pin: regions }, this.cluster.begin(options));
  }

  /**
   * Opens the keys that have lost most of their copies. Acknowledged writes may be lost. With `recover`,
   * the remaining nodes also decide alone about the ring. Only for administrators.
   *
   * Returns the ID of the change of the ring.
   */
  async acceptLoss(options: CallOptions & { recover?: boolean } = {}): Promise<string> {
    const call = this.cluster.begin(options, "recover");
    return this.#changeRing("accept loss", { accept_loss: true, ...consent("recover", options.recover) }, call);
  }

  /** Returns the state of strong buckets, as one node sees it. `undefined` if the cluster has never had one. */
  async groups(options: CallOptions = {}): Promise<Groups | undefined> {
    const { groups } = await this.#read("groups", "/v1/replication", options);
    if (!groups) return undefined;
    const { catching_up: catchingUp, without_leader: withoutLeader, ...members } = groups;
    return { ...members, catchingUp, withoutLeader };
  }

  async #changeRing(operation: string, change: object, call: Call): Promise<string> {
    const body = toBytes(toJson(change));
    const request = { operation, method: "POST", path: "/v1/cluster/changes", isWrite: true, body, attemptShare: 1 };
    return JSON.parse(toText((await this.cluster.send(request, call)).body)).id;
  }

  /** Deletes a consumer of changes with its position, if it exists. The nodes no longer keep changes for it. */
  async deleteConsumer(name: string, options: CallOptions = {}): Promise<void> {
    checkName("consumer", name);
    const path = `/v1/consumers/${name}`;
    const request = { operation: `delete consumer ${name}`, method: "DELETE", path, isWrite: true, isIdempotent: true };
    try {
      await this.cluster.send(request, this.cluster.begin(options));
    } catch (error) {
      if (!(error instanceof AnnulusError) || error.status !== 404) throw error;
    }
  }

  async #read(what: string, path: string, options: CallOptions) {
    const request = { operation: `list ${what}`, method: "GET", path };
    return JSON.parse(toText((await this.cluster.send(request, this.cluster.begin(options))).body));
  }
}

/**
 * A session reads its own writes, through any node. And its writes replace exactly what it has seen of a key. Use one
 * for each user or piece of work: it remembers each key, and sends one request at a time.
 *
 * If a write was aborted, or threw an `OutcomeUnknownError`, read the key before you write it again. Otherwise the
 * session may keep both values, as if they had been written concurrently.
 */
export class Session extends Buckets {
  declare protected readonly state: SessionState;

  /** Pass this token to `Client.session` to continue there, for example in another process. */
  get token(): string {
    return this.state.token;
  }
}
