/** Converts between JavaScript values and stored bytes, and describes what a key holds. */

import type { Answer } from "./cluster.js";
import { SiblingsError } from "./errors.js";
import { fromJson, HALF_CHARACTER, toJson } from "./json.js";
import { kindOf } from "./options.js";

/** A key: text, which is stored as UTF-8, or any bytes. */
export type Key = string | Uint8Array;

/** Makes one value of two that were written concurrently. The result must not depend on their order. */
export type Merge<T> = (a: T, b: T) => T;

/** One of the values that a key holds. */
export interface Version<T> {
  value: T;
  contentType: string;
  meta: Record<string, string>;
  modified: Date;
  /** When the value expires. Missing if it never does. */
  expires?: Date;
}

/** Which region has answered, and how far it is behind the others. */
export interface Served {
  /** The region whose copies have answered. `undefined` if the bucket has no `regions`. */
  region?: string | undefined;
  /** The answer may lack what other regions wrote in this many seconds. Missing unless the region is behind. */
  behindSeconds?: number;
}

export function servedOf({ headers }: Answer): Served {
  const behind = headers.get("annulus-behind");
  return { region: headers.get("annulus-region") ?? undefined, ...(behind && { behindSeconds: Number(behind) }) };
}

/** One page of a listing. */
export interface KeyPage<K extends Key = string> extends Served {
  keys: K[];
  /** Pass it as `start` to get the next page. `undefined` after the last one. */
  next: string | undefined;
}

/** What a key holds: no version, one, or several that were written concurrently (siblings). */
export interface Entry<T> extends Served {
  /** The bucket and key. */
  name: string;
  versions: Version<T>[];
  /** The value, or `undefined` if there is none. Siblings are merged. Without a merge function, they are an error. */
  readonly value: T | undefined;
  /**
   * Stands for what was read. Pass it to `put` or `delete` to replace exactly that. It is URL-safe text, so it can be
   * kept in a form or a cookie. In a strong bucket, that write fails if the key has changed since.
   */
  context: string;
  /** Changes with each change of the key. Pass it to `put` or `delete` as `ifMatch`. */
  etag: string | undefined;
  /** When the last of the versions expires. `undefined` if one of them never does. */
  readonly expires?: Date | undefined;
  /** In a strong bucket: a number that rises with each change of the key. Missing if a read has found no value. */
  revision?: number;
  /** Whether one copy of a strong bucket has answered alone, because of the option `stale`. */
  isStale?: boolean;
}

/** What a write has made of a key. */
export interface Written {
  /** For the next write. */
  context: string;
  /** In a strong bucket: pass it to the next write as `ifMatch`. */
  etag: string | undefined;
  /** In a strong bucket: a number that rises with each change of the key. */
  revision: number | undefined;
}

export function entryOf<T, F extends Omit<Entry<T>, "value" | "expires">>(
  facts: F,
  merge: Merge<T> | undefined,
): F & Entry<T> {
  const times = facts.versions.map((version) => version.expires?.getTime() ?? Number.POSITIVE_INFINITY);
  const last = Math.max(...times);
  return {
    ...facts,
    expires: Number.isFinite(last) ? new Date(last) : undefined,
    get value() {
      const values = this.versions.map((version) => version.value);
      if (values.length > 1 && !merge) throw new SiblingsError(this);
      return merge && values.length > 1 ? values.reduce((a, b) => merge(a, b)) : values[0];
    },
  };
}

/** A version in JSON: a sibling, or a result of a batch. */
export interface StoredVersion {
  value: string;
  content_type: string;
  meta: Record<string, string>;
  modified: string;
  expires?: string;
}

export function decodeVersion<T>(stored: StoredVersion): Version<T> {
  const { meta = {}, content_type: contentType = "" } = stored;
  const value = decode(Uint8Array.fromBase64(stored.value ?? ""), contentType) as T;
  return { value, contentType, meta, ...times(stored.modified, stored.expires) };
}

function times(modified: string, expires: string | null | undefined): Pick<Version<unknown>, "modified" | "expires"> {
  return { modified: new Date(modified), ...(expires ? { expires: new Date(expires) } : {}) };
}

/** Headers with this prefix contain metadata. */
export const META = "annulus-meta-";

/** The versions in the answer to a `GET`. */
export function decodeVersions<T>({ status, headers, body }: Answer): Version<T>[] {
  if (status === 404) return [];
  if (status === 300) return JSON.parse(toText(body)).siblings.map(decodeVersion<T>);
  const contentType = headers.get("content-type") ?? "";
  const meta: Record<string, string> = {};
  headers.forEach((text, name) => {
    if (name.startsWith(META)) meta[name.slice(META.length)] = toText(fromBinary(text));
  });
  const dates = times(headers.get("last-modified") ?? "", headers.get("annulus-expires"));
  return [{ value: decode(body, contentType) as T, contentType, meta, ...dates }];
}

/** Returns the bytes to store and their content type. They are a copy: the caller may change the value meanwhile. */
export function encode(value: unknown): [body: Uint8Array, contentType: string] {
  if (isBytes(value)) return [new Uint8Array(value), "application/octet-stream"];
  if (typeof value === "string") return [toBytes(value, "the value"), "text/plain; charset=utf-8"];
  return [toBytes(toJson(value)), "application/json"];
}

/** Whether this is a `Uint8Array`, such as a `Buffer`. */
function isBytes(value: unknown): value is Uint8Array {
  return kindOf(value) === "Uint8Array";
}

/** The reverse of `encode`. Other programs may store values that do not match their type: they stay bytes. */
export function decode(body: Uint8Array, contentType: string): unknown {
  const type = contentType.replace(/;.*/, "").trim().toLowerCase();
  try {
    if (type === "application/json" || type.endsWith("+json")) return fromJson(toText(body));
    // curl says that it sends a form, unless it is told otherwise.
    if (type.startsWith("text/") || type === "application/x-www-form-urlencoded") return toText(body);
  } catch {}
  return body;
}

/** Returns text as UTF-8, and bytes as they are. `what` names the argument in errors. */
export function toBytes(text: Key, what = "a key"): Uint8Array {
  if (typeof text !== "string") {
    if (isBytes(text)) return text;
    throw new TypeError(`${what} must be a string or a Uint8Array, not ${kindOf(text)}. Nothing was written`);
  }
  if (!text.isWellFormed())
    throw new TypeError(`${what} is not valid Unicode, so nothing was written. ${HALF_CHARACTER}`);
  return new TextEncoder().encode(text);
}

/** Throws a `TypeError` if the bytes are not UTF-8. */
export function toText(bytes: Uint8Array): string {
  return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
}

export function toBase64(key: Key): string {
  return toBytes(key).toBase64();
}

/** A binary string, as HTTP headers need it: each character stands for one byte. */
export function toBinary(key: Key): string {
  const bytes = toBytes(key);
  let binary = "";
  // One call for many bytes is much faster, but a call can take only so many arguments.
  for (let i = 0; i < bytes.length; i += 8192) binary += String.fromCharCode(...bytes.subarray(i, i + 8192));
  return binary;
}

export function fromBinary(binary: string): Uint8Array {
  const bytes = new Uint8Array(binary.length);
  for (let i = 0; i < binary.length; i++) bytes[i] = binary.charCodeAt(i);
  return bytes;
}

export function percentEncode(key: Key): string {
  const encode = (byte: string) => `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return toBinary(key).replace(/[^\w.~/-]/g, encode);
}

/** `fetch` resolves the segments "." and "..", even if the dots are encoded. An encoded slash begins no segment. */
export function pathOf(key: Key): string {
  const path = percentEncode(key);
  if (path === "") throw new TypeError("a key must not be empty");
  if (/^\.\.?$/.test(path)) {
    throw new TypeError(`fetch cannot send the key "${path}". Use getMany, putMany or deleteMany for it`);
  }
  return /(^|\/)\.\.?(\/|$)/.test(path) ? path.replaceAll("/", "%2F") : path;
}

/** A key, element or field in JSON. It is base64 if it is not UTF-8. */
export function textOrBytes(member: string | { base64: string }): Key {
  return typeof member === "string" ? member : Uint8Array.fromBase64(member.base64);
}
