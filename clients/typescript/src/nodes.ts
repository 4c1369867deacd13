/** Selects the node for each attempt: an owner of the key, if the client knows one. */

import { now } from "./queue.js";
import { partitionOf, type RingDocument, strongPartitionOf } from "./ring.js";

/** A node of the cluster, as another one sees it. */
export interface Node {
  name: string;
  state: "alive" | "suspect" | "down";
  http: string;
  peer: string;
  region: string;
  zone: string;
  /** The machine that it shares with other nodes, if it names one. */
  machine?: string;
  capacity: number;
  version: string;
  /** Why this node and the one that answered do not reach each other. */
  problem?: string;
}

/** A region, as one node sees it. */
export interface Region {
  region: string;
  /** The names of its nodes. */
  nodes: string[];
  /** `"away"` if the node that answered reaches none of them. */
  state: "reachable" | "away";
  awaySince?: Date;
  /** The age of the oldest write that the region lacks. The region of the node that answered has it. */
  behindSeconds: number;
  /** About how many bytes such writes have. */
  behindBytes: number;
  /** How many milliseconds a message from the node that answered takes, there and back. Missing if that is not known. */
  roundTripMs?: number;
}

/** What a request is about. */
export interface Target {
  bucket: string;
  key: Uint8Array;
  isWrite: boolean;
  /** Whether any copy may answer a read. */
  isStale?: boolean;
}

/** Milliseconds to avoid a node that gave no answer. Doubles each time, because a node that hangs costs much time. */
const FIRST_AVOID = 1000;
const LONGEST_AVOID = 30_000;

/** Healthy nodes take turns. A node that failed is used if no other is left, or to see whether it is back. */
export class Nodes {
  urls: string[];
  readonly #given: string[];
  /** Random, so that short programs do not all use the first node. */
  #turn = Math.floor(Math.random() * 1000);
  /** For each node that failed: until when it is avoided, and for how many milliseconds. */
  readonly #avoided = new Map<string, { until: number; time: number }>();
  /** When each node last answered. */
  readonly #answered = new Map<string, number>();
  #addresses = new Map<string, string>();
  /** Nodes in other regions than the given ones. They are used if no other is left. */
  #far = new Set<string>();
  #ring: RingDocument | undefined;

  constructor(urls: string | readonly string[], usualScheme: "http" | "https") {
    // As in the environment variable ANNULUS_URL, one text may have several URLs.
    this.#given = [urls]
      .flat()
      .flatMap((url) => url.split(","))
      .map((url) => parseUrl(url, usualScheme));
    if (this.#given.length === 0) throw new TypeError("a client needs a URL, such as http://127.0.0.1:8101");
    this.urls = this.#given;
  }

  /** Whether one of the given nodes has https. */
  get hasTls(): boolean {
    return this.#given.some((url) => /^https:/i.test(url));
  }

  /** Uses the members of the cluster besides the given nodes. If one of these was given with https, so are the others. */
  learn(members: Node[], answered?: string): void {
    const scheme = this.hasTls ? "https" : "http";
    const urlOf = (member: Node) => `${scheme}://${member.http}`;
    const alive = members.filter((member) => member.state !== "down");
    this.#addresses = new Map(alive.map((member) => [member.name, urlOf(member)]));
    // The given nodes may have other addresses here. Then the one that has answered tells the region.
    const given = members.filter((member) => this.#given.includes(urlOf(member)));
    const known = given.length > 0 ? given : members.filter((member) => member.name === answered);
    const near = new Set(known.map((member) => member.region));
    this.#far = new Set(members.filter((member) => near.size > 0 && !near.has(member.region)).map(urlOf));
    this.urls = [...new Set([...this.#given, ...this.#addresses.values()])];
  }

  get epoch(): number | undefined {
    return this.#ring?.epoch;
  }

  learnRing(ring: RingDocument): void {
    this.#ring = Array.isArray(ring.owners) ? ring : undefined;
  }

  /** The node for the next attempt, or `undefined` if all were tried. */
  pick(tried: string[], target?: Target, { isStrong = false } = {}): string | undefined {
    const untried = this.urls.filter((url) => !tried.includes(url));
    const healthy = untried.filter((url) => now() >= (this.#avoided.get(url)?.until ?? 0));
    const close = healthy.filter((url) => !this.#far.has(url));
    const near = close.length > 0 ? close : healthy;
    const owners = target ? this.#owners(target, isStrong).filter((url) => near.includes(url)) : [];
    const candidates = [owners, near, untried].find((urls) => urls.length > 0) ?? [];
    this.#turn += 1;
    // The first owner coordinates the writes. Every owner can answer reads, but in a strong bucket only the
    // leader can, which is normally the first one.
    const isCoordinated = owners.length > 0 && (target?.isWrite || (isStrong && !target?.isStale));
    const url = candidates[isCoordinated ? 0 : this.#turn % candidates.length];
    const failure = url && this.#avoided.get(url);
    if (failure) failure.until = now() + failure.time; // Only this request tries it. The others go on avoiding it.
    return url;
  }

  #owners({ bucket, key }: Target, isStrong: boolean): string[] {
    if (!this.#ring) return [];
    const partition = (isStrong ? strongPartitionOf : partitionOf)(bucket, key, this.#ring.owners.length);
    const names = partition === undefined ? [] : (this.#ring.owners[partition] ?? []);
    return names.flatMap((name) => this.#addresses.get(name) ?? []);
  }

  /** Whether the node has answered in the last milliseconds. */
  hasAnswered(url: string, time: number): boolean {
    return now() - (this.#answered.get(url) ?? Number.NEGATIVE_INFINITY) < time;
  }

  answered(url: string): void {
    this.#answered.set(url, now());
    this.#avoided.delete(url);
  }

  failed(url: string): void {
    this.#answered.delete(url);
    const time = Math.min(2 * (this.#avoided.get(url)?.time ?? FIRST_AVOID / 2), LONGEST_AVOID);
    this.#avoided.set(url, { until: now() + time, time });
  }
}

function parseUrl(url: string, usualScheme: string): string {
  const full = url.includes("://") ? url : `${usualScheme}://${url}`;
  const parsed = URL.canParse(full) ? new URL(full) : undefined;
  const hasPassword = parsed?.username || parsed?.password;
  if (!parsed || !/^https?:$/.test(parsed.protocol) || hasPassword || parsed.search || parsed.hash) {
    // A URL may have secrets before an "@" and after a "?".
    const shown = url.replace(/^(\w+:\/\/)?.*@/s, "$1…@").replace(/[?#].*/s, "?…");
    const reason = hasPassword ? "it must not have a password. " : "";
    throw new TypeError(`invalid node URL "${shown}": ${reason}use one like http://127.0.0.1:8101`);
  }
  return full.replace(/\/+$/, "");
}
