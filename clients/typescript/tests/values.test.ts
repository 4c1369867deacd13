/** What becomes of values: they return as they were stored, or are refused. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import { clientOf, type Handler, warningsOf } from "./fake.js";

/** A bucket on a node that keeps one value, and the bytes that it got. */
function storage(content = "") {
  const stored = { body: Buffer.from(content), type: "application/json", writes: 0 };
  const node: Handler = async (request) => {
    const headers = { "content-type": stored.type, "annulus-context": "c", etag: '"e"' };
    if (request.method === "GET") return new Response(new Uint8Array(stored.body), { headers });
    stored.body = Buffer.from(await request.arrayBuffer());
    stored.type = request.headers.get("content-type") ?? "";
    stored.writes += 1;
    return new Response(null, { status: 204, headers });
  };
  return { stored, bucket: clientOf(...Array(9).fill(node)).bucket<unknown>("b") };
}

const text = "text ü";
for (const value of [
  text,
  "\ufeff",
  new Uint8Array([255, 0]),
  { a: [1, null] },
  [],
  5,
  1.5,
  true,
  "",
  null,
  2n ** 70n,
  1234567890123456800n,
  -(10n ** 20n),
  2 ** 53,
  2 ** 60,
  -1e20,
  -0,
]) {
  test(`a value is returned as it was stored: ${String(value)} (${typeof value})`, async () => {
    const { bucket } = storage();
    await bucket.put("k", value);
    assert.deepEqual(await bucket.get("k"), value);
  });
}

test("bytes are stored as a Uint8Array, which is what get returns", async () => {
  const bytes = Uint8Array.of(1, 2, 3, 4);
  const foreign: unknown = runInNewContext("Uint8Array.of(1, 2, 3, 4)");
  for (const value of [Buffer.from(bytes), foreign]) {
    const { bucket } = storage();
    await bucket.put("k", value);
    assert.deepEqual(await bucket.get("k"), bytes);
  }
  for (const value of [bytes.buffer, new DataView(bytes.buffer), Uint16Array.of(1)]) {
    const { bucket, stored } = storage();
    await assert.rejects(bucket.put("k", value), /Store a Uint8Array/);
    assert.equal(stored.writes, 0);
  }
});

const circular: { self?: unknown } = {};
circular.self = circular;
class Secret {
  readonly #amount = 1;
  get amount(): number {
    return this.#amount;
  }
}
const half = "👍"[0] as string;
const refused: [value: unknown, message: RegExp][] = [
  [undefined, /undefined.*use delete\(\)/],
  [Promise.resolve({ milk: 1 }), /a promise, so nothing was written\. Is an "await" missing/],
  [new Map([[1, 2]]), /a Map/],
  [{ tags: new Set(["a"]) }, /a Set \(at tags\)/],
  [[Number.NaN], /NaN \(at \[0\]\)/],
  [() => 1, /a function/],
  [new TypeError("x"), /a TypeError/],
  [/x/, /a RegExp/],
  [new Date(Number.NaN), /an invalid date/],
  [circular, /contains itself \(at self\)/],
  [{ items: [1, { photo: Uint8Array.of(1) }] }, /bytes \(Uint8Array\) \(at items\[1\]\.photo\).*key of their own/],
  [{ file: Buffer.from("a") }, /bytes \(Uint8Array\) \(at file\)/],
  [{ "a b": new ArrayBuffer(1) }, /at \["a b"\]/],
  [{ cart: Promise.resolve(1) }, /a promise \(at cart\).*Is an "await" missing/],
  [{ error: new TypeError("x") }, /a TypeError \(at error\)/],
  [Object.assign(new RangeError("x"), { code: 5 }), /a RangeError/],
  [{ limit: Number.POSITIVE_INFINITY }, /Infinity \(at limit\)/],
  [[1, undefined], /undefined \(at \[1\]\)/],
  [Array(1), /undefined \(at \[0\]\)/],
  [Object.assign([1], { total: 1 }), /an array with named members/],
  [{ [Symbol("id")]: 1 }, /a member whose name is a symbol/],
  [{ f: () => 1, a: 1 }, /a function \(at f\)/],
  [[Symbol.iterator], /a symbol/],
  [{ pattern: /x/ }, /a RegExp \(at pattern\)/],
  [{ form: new URLSearchParams("a=1") }, /a URLSearchParams/],
  [{ price: new Secret() }, /a Secret \(at price\)/],
  [{ at: new Date(Number.NaN) }, /an invalid date \(at at\)/],
  [half, /not valid Unicode.*toWellFormed/],
  [{ text: half }, /not valid Unicode \(at text\)/],
  [{ [half]: 1 }, /not valid Unicode \(at \["\\ud83d"\]\)/],
];
for (const [value, message] of refused) {
  test(`a value is refused with the reason: ${message.source}`, async () => {
    const { bucket, stored } = storage();
    await assert.rejects(bucket.put("k", value), (error) => error instanceof TypeError && message.test(error.message));
    await assert.rejects(bucket.putMany([["k", value]]), message);
    await assert.rejects(bucket.atomic([{ op: "put", key: "k", value }]), message);
    if (!(value instanceof Promise))
      await assert.rejects(
        bucket.update("k", () => value),
        message,
      );
    assert.equal(stored.writes, 0);
  });
}

type RawJson = { rawJSON(text: string): unknown };

test("what JSON.stringify can express looks the same", async () => {
  class Cart {
    items = ["milk"];
    #total = 1;
    get total() {
      return this.#total;
    }
  }
  const shared = { a: 1 };
  const value = {
    cart: new Cart(),
    date: new Date(0),
    url: new URL("http://a/"),
    missing: undefined,
    numbers: [1e21, 1e-7, Number.MAX_SAFE_INTEGER, Object(5), (JSON as unknown as RawJson).rawJSON("1.50")],
    twice: [shared, shared],
    quote: 'a "b" \\ \n \u2028 👍',
    empty: [{}, Object.create(null), runInNewContext("({})")],
    plain: Object.assign(Object.create(null), { "": null }),
  };
  const { bucket, stored } = storage();
  await bucket.put("k", value);
  assert.equal(String(stored.body), JSON.stringify(value));
});

test("large integers of others stay exact, also in what update writes", async () => {
  const json =
    '{"id":9007199254740993,"list":[-12345678901234567890,1152921504606847000,5],"text":"9007199254740993\\""}';
  const { bucket, stored } = storage(json);
  assert.deepEqual(await bucket.get("k"), {
    id: 9007199254740993n,
    list: [-12345678901234567890n, 1152921504606847000n, 5],
    text: '9007199254740993"',
  });
  await bucket.update("k", (value) => value);
  assert.equal(String(stored.body), json);
});

test("where a reviver gets no source text, large integers stay bytes, with a warning", async (t) => {
  const warnings = warningsOf(t);
  const { parse } = JSON;
  t.mock.method(JSON, "parse", (text: string, reviver?: (name: string, value: unknown) => unknown) =>
    parse(text, reviver && ((name, value) => reviver(name, value))),
  );
  assert.deepEqual([await storage("[0.30000000000000004]").bucket.get("k"), warnings], [[0.1 + 0.2], []]);
  const large = "9007199254740993";
  assert.deepEqual(await storage(large).bucket.get("k"), new TextEncoder().encode(large));
  assert.match(String(warnings), /Node\.js 26/);
});

test("keys that are neither valid text nor bytes are refused", async () => {
  const { bucket, stored } = storage();
  for (const [key, message] of [
    [half, /not valid Unicode/],
    [5, /must be a string or a Uint8Array, not Number/],
    [Uint16Array.of(256), /not Uint16Array/],
  ] as [string, RegExp][]) {
    await assert.rejects(bucket.put(key, 1), message);
    await assert.rejects(bucket.putMany([[key, 1]]), message);
    await assert.rejects(bucket.keyPage(key), message);
  }
  assert.equal(stored.writes, 0);
});

test("half of a character in stored JSON can be read", async () => {
  assert.deepEqual(await storage(JSON.stringify([half])).bucket.get("k"), [half]);
});

test("bytes may be changed while they are sent", async () => {
  const { bucket } = storage();
  const bytes = Uint8Array.of(1);
  const write = bucket.put("k", bytes);
  bytes[0] = 2;
  await write;
  assert.deepEqual(await bucket.get("k"), Uint8Array.of(1));
});
