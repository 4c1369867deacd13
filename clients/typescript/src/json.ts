/** JSON that loses nothing silently: what it cannot express is refused. Large integers stay exact. */

import { kindOf } from "./options.js";
import { warn } from "./warnings.js";

/**
 * Returns the value as JSON, or throws a `TypeError` that names the member which JSON would drop or garble. As in
 * `JSON.stringify`, an object may choose its form with `toJSON`, and a member that is `undefined` is left out.
 */
export function toJson(value: unknown): string {
  return new Writer().write(value) as string;
}

/** What to do about text that is not valid Unicode. */
export const HALF_CHARACTER = "It has half of a character, which toWellFormed() replaces";

/** Missing in older browsers, which cannot make such objects either. */
const { isRawJSON } = JSON as { isRawJSON?: (value: unknown) => boolean };

class Writer {
  /** Where the current member is, for messages. */
  readonly #path: (string | number)[] = [];
  readonly #parents = new Set<object>();

  /** Returns `undefined` for a member that is left out. */
  write(original: unknown): string | undefined {
    const value = this.#convert(original);
    if (typeof value === "string") return this.#text(value);
    if (typeof value === "number") return this.#number(value);
    if (isRawJSON?.(value)) return (value as { rawJSON: string }).rawJSON;
    if (value === undefined && typeof this.#path.at(-1) === "string") return undefined;
    if (value === undefined)
      this.#refuse("undefined", this.#path.length ? "Use null" : "To remove a key, use delete()");
    if (typeof value === "function" || typeof value === "symbol") this.#refuse(`a ${typeof value}`);
    if (typeof value !== "object" || value === null) return String(value);
    this.#check(value);
    if (this.#parents.has(value)) this.#refuse("an object that contains itself");
    this.#parents.add(value);
    const json = Array.isArray(value) ? this.#array(value) : this.#object(value);
    this.#parents.delete(value);
    return json;
  }

  /** Objects may say how they look in JSON, as dates do. A `Buffer` may not: it would return as a list of numbers. */
  #convert(value: unknown): unknown {
    if (ArrayBuffer.isView(value)) return value;
    if (value instanceof Date && Number.isNaN(value.getTime())) this.#refuse("an invalid date");
    const { toJSON } = (value ?? {}) as { toJSON?: unknown };
    if (typeof toJSON === "function") return toJSON.call(value, String(this.#path.at(-1) ?? ""));
    const isBoxed = value instanceof Number || value instanceof String || value instanceof Boolean;
    return isBoxed ? value.valueOf() : value;
  }

  /** A large number gets an exponent, because only digits would return as a `bigint`. */
  #number(value: number): string {
    if (!Number.isFinite(value)) this.#refuse(String(value));
    if (Object.is(value, -0)) return "-0";
    return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
  }

  /** JSON can escape half of a character, but many readers replace or refuse it. */
  #text(text: string): string {
    if (!text.isWellFormed()) this.#refuse("text that is not valid Unicode", HALF_CHARACTER);
    return JSON.stringify(text);
  }

  #array(items: unknown[]): string {
    // Not `map`, which skips missing items.
    const json = Array.from(items, (item, index) => this.#member(index, item));
    if (Object.keys(items).length > items.length) this.#refuse("an array with named members");
    return `[${json.join(",")}]`;
  }

  #object(value: object): string {
    const members = Object.entries(value).map(([name, member]) => this.#member(name, member));
    return `{${members.filter((json) => json !== undefined).join(",")}}`;
  }

  /** The member of an object begins with its name. */
  #member(name: string | number, member: unknown): string | undefined {
    this.#path.push(name);
    let json = this.write(member);
    if (json !== undefined && typeof name === "string") json = `${this.#text(name)}:${json}`;
    this.#path.pop();
    return json;
  }

  /** Finds objects that are more than their members. `JSON.stringify` makes `{}` of most of them. */
  #check(value: object): void {
    const kind = kindOf(value);
    if (typeof (value as { then?: unknown }).then === "function") this.#refuse("a promise", 'Is an "await" missing?');
    if (ArrayBuffer.isView(value) || /^(Shared)?ArrayBuffer$/.test(kind)) {
      const advice = this.#path.length
        ? "Store them under a key of their own, or as text"
        : "Store a Uint8Array, which is what get() returns";
      this.#refuse(`bytes (${kind})`, advice);
    }
    const parent = Object.getPrototypeOf(value);
    const isPlain = kind === "Array" || (kind === "Object" && (!parent || !Object.getPrototypeOf(parent)));
    const hidesAll = !isPlain && Object.keys(value).length === 0;
    if (hidesAll || ["Map", "Set", "Error"].includes(kind) || value instanceof Error) {
      this.#refuse(`a ${value.constructor?.name || kind}`);
    }
    if (Object.getOwnPropertySymbols(value).some((name) => Object.prototype.propertyIsEnumerable.call(value, name))) {
      this.#refuse("a member whose name is a symbol");
    }
  }

  #refuse(what: string, advice = "Convert it first"): never {
    throw new TypeError(`JSON cannot express ${what}${this.#where()}, so nothing was written. ${advice}`);
  }

  #where(): string {
    const path = this.#path.map((name) => {
      if (typeof name === "number") return `[${name}]`;
      return /^[\w$]+$/.test(name) ? `.${name}` : `[${JSON.stringify(name)}]`;
    });
    return path.length > 0 ? ` (at ${path.join("").replace(/^\./, "")})` : "";
  }
}

/** Reads JSON. Integers beyond `Number.MAX_SAFE_INTEGER` become a `bigint`. */
export function fromJson(text: string): unknown {
  return JSON.parse(text, /\d{16}/.test(text) ? exactInteger : undefined);
}

function exactInteger(_name: string, value: unknown, context?: { source?: string }): unknown {
  if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
  const source = context?.source;
  if (source === undefined) {
    warn("a value with a large number stays bytes. To read it exactly, use Node.js 26 or a current browser");
    throw new SyntaxError("the number would be rounded");
  }
  return /^-?\d+$/.test(source) ? BigInt(source) : value;
}
