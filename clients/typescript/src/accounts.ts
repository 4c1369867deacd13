/** Accounts and revoked certificates. Only administrators may use these. */

import { checkName } from "./changes.js";
import type { Answer, CallOptions, Cluster, Request } from "./cluster.js";
import { toJson } from "./json.js";
import { checkNames } from "./options.js";
import { type Key, textOrBytes, toBase64, toBytes, toText } from "./values.js";

/** The right to use some keys. */
export interface Right {
  /** Their bucket, or `"*"` for all buckets. */
  bucket: string;
  /** They begin with this. The default is all keys. */
  prefix?: Key;
  /** Writing includes reading. */
  may: "read" | "write";
}

/** What an administrator decides about an account. */
export interface AccountSettings {
  rights?: readonly Right[];
  /** Whether it may do everything. */
  admin?: boolean;
  /** Whether it may see metrics and the state of the cluster. */
  monitor?: boolean;
  /** How much of each node it may use: requests and bytes per second, and open connections. */
  limits?: { requests?: number; bytes?: number; connections?: number };
  /** When its token ends. */
  expires?: Date | undefined;
}

export interface Account extends Required<Omit<AccountSettings, "expires">> {
  name: string;
  expires: Date | undefined;
  expired: boolean;
  /** For `ifMatch`. `undefined` in a list. */
  etag: string | undefined;
}

/** An account after a change. */
export interface AccountChange extends Account {
  /** The token, if it is new. No node can show it again. It is not enumerable, so logs and JSON leave it out. */
  readonly token: string | undefined;
  /** The nodes that have not confirmed the change. They use the earlier state until they hear of it. */
  unreached: string[];
}

export interface PutAccountOptions extends CallOptions {
  /** Writes only if the account still has this ETag. Otherwise the call throws a `ConditionFailedError`. */
  ifMatch?: string | undefined;
  /** Writes only if there is no such account. Otherwise the call throws a `ConditionFailedError`. */
  ifAbsent?: boolean;
}

/** A certificate that no node accepts any more. */
export interface Revocation {
  serial: string;
  revoked: Date;
}

/** An account in JSON. */
type StoredAccount = Pick<Account, "admin" | "monitor" | "expired"> & {
  account: string;
  rights: (Omit<Right, "prefix"> & { prefix: string | { base64: string } })[];
  limits: Record<string, number | null>;
  expires: string | null;
};

/** The accounts of a cluster. A call about an account that does not exist throws an error with the status 404. */
export class Accounts {
  readonly #cluster: Cluster;

  constructor(cluster: Cluster) {
    this.#cluster = cluster;
  }

  /**
   * Creates an account, or replaces all its settings. Only a new account has a `token`. After an `OutcomeUnknownError`,
   * an account may exist whose token nobody has: use `replaceToken`.
   */
  async put(name: string, settings: AccountSettings, options: PutAccountOptions = {}): Promise<AccountChange> {
    const call = this.#cluster.begin(options, "ifMatch", "ifAbsent");
    // What `get` returns is valid here.
    const known = ["rights", "admin", "monitor", "limits", "expires"];
    checkNames(settings, [...known, "name", "expired", "etag", "unreached"]);
    checkNames(settings.limits ?? {}, ["requests", "bytes", "connections"]);
    for (const right of settings.rights ?? []) checkNames(right, ["bucket", "prefix", "may"]);
    const { admin, monitor, limits, expires } = settings;
    const rights = settings.rights?.map(({ prefix = "", ...members }) => {
      return { ...members, prefix: typeof prefix === "string" ? prefix : { base64: toBase64(prefix) } };
    });
    const body = toBytes(toJson({ rights, admin, monitor, limits, expires: expires?.toISOString() }));
    const headers = new Headers({ "content-type": "application/json" });
    if (options.ifMatch !== undefined) headers.set("if-match", options.ifMatch);
    if (options.ifAbsent) headers.set("if-none-match", "*");
    const request = { ...about(name, "put account", "PUT"), headers, body };
    return changeOf(await this.#cluster.send(request, call));
  }

  async get(name: string, options: CallOptions = {}): Promise<Account> {
    const answer = await this.#send(about(name, "get account", "GET"), options);
    return accountOf(json(answer), answer.headers);
  }

  /** Returns all accounts, sorted by name. */
  async list(options: CallOptions = {}): Promise<Account[]> {
    const answer = await this.#send({ operation: "list accounts", method: "GET", path: "/v1/accounts" }, options);
    return json(answer).accounts.map((stored: StoredAccount) => accountOf(stored));
  }

  /** Gives an account a new token. The old one ends at once. */
  async replaceToken(name: string, options: CallOptions = {}): Promise<AccountChange & { readonly token: string }> {
    const request = { ...about(name, "replace the token of", "POST"), params: { op: "token" } };
    return changeOf(await this.#send(request, options)) as AccountChange & { token: string };
  }

  /** Removes an account. Returns the nodes that have not confirmed it. */
  async delete(name: string, options: CallOptions = {}): Promise<string[]> {
    return unreached(await this.#send(about(name, "delete account", "DELETE"), options));
  }

  /** Revokes the certificate with this serial number for good. Returns the nodes that have not confirmed it. */
  async revoke(serial: string, options: CallOptions = {}): Promise<string[]> {
    const digits = serial.replaceAll(":", "");
    if (!/^[\da-f]+$/i.test(digits)) {
      throw new TypeError("a serial number has only hexadecimal digits. `annulus cert list` shows it");
    }
    const request = { operation: `revoke certificate ${serial}`, method: "PUT", path: `/v1/revocations/${digits}` };
    return unreached(await this.#send({ ...request, isWrite: true, isIdempotent: true }, options));
  }

  /** Returns all revoked certificates. */
  async revocations(options: CallOptions = {}): Promise<Revocation[]> {
    const answer = await this.#send({ operation: "list revocations", method: "GET", path: "/v1/revocations" }, options);
    const stored: { serial: string; revoked: string }[] = json(answer).revocations;
    return stored.map(({ serial, revoked }) => ({ serial, revoked: new Date(revoked) }));
  }

  #send(request: Request, options: CallOptions): Promise<Answer> {
    return this.#cluster.send(request, this.#cluster.begin(options));
  }
}

function about(name: string, operation: string, method: string): Request {
  checkName("account", name);
  return { operation: `${operation} ${name}`, method, path: `/v1/accounts/${name}`, isWrite: method !== "GET" };
}

function json(answer: Answer) {
  return JSON.parse(toText(answer.body));
}

function accountOf(stored: StoredAccount, headers?: Headers): Account {
  const { account: name, admin, monitor, expired } = stored;
  const rights = stored.rights.map((right) => ({ ...right, prefix: textOrBytes(right.prefix) }));
  const limits = Object.fromEntries(Object.entries(stored.limits).filter(([, limit]) => limit !== null));
  const expires = stored.expires === null ? undefined : new Date(stored.expires);
  return { name, rights, admin, monitor, limits, expires, expired, etag: headers?.get("etag") ?? undefined };
}

function changeOf(answer: Answer): AccountChange {
  const stored = json(answer);
  const change = { ...accountOf(stored, answer.headers), unreached: unreached(answer), token: stored.token };
  return Object.defineProperty(change, "token", { enumerable: false });
}

export function unreached({ headers }: Answer): string[] {
  return headers.get("annulus-unreached")?.match(/[^,\s]+/g) ?? [];
}
