/** The timeout of a call about many keys limits each request. Without a network, and with a clock of the tests' own. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { BatchError, Client } from "annulus";
import { Clock, refused } from "./fake.js";

const ROWS = new Map(Array.from({ length: 20_000 }, (_, number) => [`row/${number}`, { number }]));
const STORED = { status: 204, context: "c" };

/** Three nodes. Each request takes `time()` milliseconds, and `result` gives the result of each of its lines. */
function world(context: TestContext, time: () => number, result: (line: number) => object = () => STORED) {
  const clock = new Clock(context);
  const fetch = async (url: string | URL | Request, init?: RequestInit) => {
    const request = new Request(url, init);
    const milliseconds = time();
    if (milliseconds > clock.limit) return clock.hang(request);
    clock.time += milliseconds;
    const lines = new TextDecoder()
      .decode(init?.body as Uint8Array)
      .trim()
      .split("\n");
    return new Response(lines.map((_, line) => JSON.stringify(result(line))).join("\n"));
  };
  const bucket = new Client(["a", "b", "c"], { discover: false, fetch, log: () => {} }).bucket("b");
  const failures = async () => {
    const error = await bucket.putMany(ROWS).catch((error) => error);
    assert.ok(error instanceof BatchError);
    return Array.from(error.errors.values(), ({ outcome }) => outcome);
  };
  return { bucket, clock, failures };
}

test("a slow cluster gets all keys", async (t) => {
  const { bucket, clock } = world(t, () => 6000);
  await bucket.putMany(ROWS);
  await bucket.deleteMany(ROWS.keys());
  assert.ok(clock.time > 300_000);
  const found = () => ({ status: 200, context: "c", value: "MQ==" });
  assert.equal((await world(t, () => 2000, found).bucket.getMany(ROWS.keys())).size, ROWS.size);
});

test("a call ends after one timeout if no node can be reached", async (t) => {
  const { clock, failures } = world(t, refused);
  assert.deepEqual(await failures(), Array(ROWS.size).fill("none"));
  assert.ok(clock.time <= 10_000);
});

test("a call ends after two timeouts if all nodes hang", async (t) => {
  const { clock, failures } = world(t, () => 60_000);
  const outcomes = await failures();
  const unknown = outcomes.filter((outcome) => outcome === "unknown").length;
  assert.ok(outcomes.length === ROWS.size && unknown > 0 && unknown < 1200, `${unknown} are unknown`);
  assert.ok(clock.time <= 20_000);
});

test("one request that hangs does not end the call", async (t) => {
  const times = [60_000];
  const outcomes = await world(t, () => times.pop() ?? 1000).failures();
  assert.deepEqual(new Set(outcomes), new Set(["unknown"]));
  assert.ok(outcomes.length < 600);
});

test("keys that always fail do not hold up the others", async (t) => {
  const busy = { status: 503, problem: { title: "busy", outcome: "none" } };
  const { clock, failures } = world(
    t,
    () => 500,
    (line) => (line === 0 ? busy : STORED),
  );
  assert.deepEqual(await failures(), ["none"]);
  assert.ok(clock.time < 60_000);
});
