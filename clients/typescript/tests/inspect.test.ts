/** Explanations, the overview, the flight recorder and traces, with a real node. `nodes.test.ts` has those for a cluster. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, test } from "node:test";
import { BatchError, Client, type ClientOptions, ConditionFailedError, type Timing } from "annulus";
import { startNode } from "annulus/testing";
import { clientOf, failure } from "./fake.js";
import { program } from "./local-cluster.js";

const PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

const node = await startNode({ program: await program() });
after(() => node.stop());

const client = new Client(node.url);
const bucket = client.bucket("explained");

function listener(): { timings: Timing[]; explain: (timing: Timing) => void } {
  const timings: Timing[] = [];
  return { timings, explain: (timing) => timings.push(timing) };
}

/** A client that keeps the headers of its requests, and its log. */
function watched(options: ClientOptions) {
  const sent: Headers[] = [];
  const log: string[] = [];
  const fetch: typeof globalThis.fetch = (url, init) => {
    sent.push(new Headers(init?.headers));
    return globalThis.fetch(url, init);
  };
  return { sent, log, client: new Client(node.url, { discover: false, fetch, log: (m) => log.push(m), ...options }) };
}

test("explain shows the siblings of a key", async () => {
  for (const key of ["a/../b c?", new Uint8Array([255, 0])]) {
    assert.equal((await bucket.explain(key)).siblings, 0);
    const context = await bucket.put(key, "first");
    await bucket.put(key, "a", { context });
    await bucket.put(key, "bb", { context, ttl: "1h" });
    const found = await bucket.explain(key);
    assert.deepEqual([found.bucket, found.key, found.siblings, found.hints], ["explained", key, 2, []]);
    const [owner] = found.owners;
    assert.deepEqual([owner?.state, owner?.missing, owner?.versionsOmitted], ["current", 0, 0]);
    const [lasting, expiring] = owner?.versions.sort((a, b) => a.bytes - b.bytes) ?? [];
    assert.deepEqual([lasting?.writtenBy, lasting?.state, lasting?.expires], [owner?.node, "live", undefined]);
    assert.ok(expiring?.expires && expiring.expires.getTime() - expiring.modified.getTime() > 3_500_000);
  }
});

test("the recording has events but no values", async () => {
  await bucket.put("recorded", "a secret");
  const text = await client.recording();
  const lines = text.trim().split("\n");
  assert.ok(lines.some((line) => JSON.parse(line).what === "put") && !text.includes("a secret"));
});

test("a failed request has steps and an ID", async () => {
  const { timings, explain } = listener();
  await client.session().bucket("explained").put("taken", 1, { explain });
  const error = await bucket.put("taken", 2, { ifAbsent: true, explain }).catch((error) => error);
  await bucket.get("taken");
  const seen = timings.map(({ operation, status, steps }) => `${operation} ${status} ${steps[0]?.name}`);
  assert.deepEqual(seen, ["put explained/taken 204 total", "put explained/taken 412 total"]);
  assert.ok(timings[0]?.steps.some((step) => step.depth > 0 && step.startMs > 0));
  assert.ok(error instanceof ConditionFailedError && error.requestId);
  assert.equal(error.requestId, timings[1]?.requestId);
});

test("an update explains its read and its write", async () => {
  const { timings, explain } = listener();
  await bucket.update("updated", () => 1, { explain });
  const operations = timings.map((timing) => timing.operation);
  assert.deepEqual(operations, ["get explained/updated", "put explained/updated"]);
});

test("the errors of a batch have its ID", async () => {
  const { timings, explain } = listener();
  const key = "k".repeat(2000);
  const error = await bucket.getMany(["fine", key], { explain }).catch((error) => error);
  assert.ok(error instanceof BatchError && timings[0]?.requestId);
  assert.equal(error.errors.get(key)?.requestId, timings[0].requestId);
});

test("each attempt is explained, without the steps of a proxy before it", async () => {
  const { timings, explain } = listener();
  const header = 'cdn;desc="a, b", total;dur=2.5, n3;dur=1.100;desc="a=b";start=0.050;depth=2';
  const answer = () => new Response("1", { headers: { "annulus-context": "c", "server-timing": header } });
  await clientOf(failure(503), answer).bucket("b").get("k", { explain });
  const total = { name: "total", detail: "", startMs: 0, ms: 2.5, depth: 0 };
  const steps = timings.map((timing) => timing.steps);
  assert.deepEqual(steps, [[], [total, { name: "n3", detail: "a=b", startMs: 0.05, ms: 1.1, depth: 2 }]]);
});

test("each call sends the trace of its caller", async () => {
  const span = new AsyncLocalStorage<object>();
  const { client, sent } = watched({ trace: (headers) => Object.assign(headers, span.getStore()) });
  const traced = client.session().bucket("traced");
  const inSpan = span.run({ traceparent: PARENT, tracestate: "a=b", baggage: "user=mia" }, () => traced.put("k", 1));
  await Promise.all([inSpan, traced.get("k")]);
  const names = ["traceparent", "tracestate", "baggage"];
  const [first, second] = sent.map((headers) => names.map((name) => headers.get(name)));
  assert.deepEqual(first, [PARENT, "a=b", null]);
  assert.deepEqual(second, [null, null, null]);
  assert.ok(sent[0]?.has("annulus-session"));
});

test("a mistake in trace or explain does not fail a write", async () => {
  const { client, sent, log } = watched({ trace: (headers) => Object.assign(headers, { traceparent: "a\r\nb: c" }) });
  await client.bucket("traced").put("k", 2, { explain: () => assert.fail("a mistake") });
  assert.deepEqual([sent.length, sent[0]?.has("traceparent")], [1, false]);
  assert.match(log.join("\n"), /"trace" failed.*\n.*"explain" failed.*a mistake/);
});

test("explain must be a function", async () => {
  await assert.rejects(bucket.get("k", { explain: true as never }), /must be a function/);
});

test("a node tells whether data is available, what has happened, and how large buckets are", async () => {
  await client.bucket("measured").put("k", 1);
  const { availability, node: name } = await client.overview();
  assert.deepEqual([availability?.isWritable, availability?.copiesMissing], [true, 0]);
  const started = (await client.events()).at(-1);
  assert(started?.kind === "node-started" && started.time instanceof Date);
  assert.equal((await client.history({ node: name })).stepSeconds, 10);
  assert.equal((await client.bucketSizes()).find((size) => size.bucket === "measured")?.sampledKeys, 1);
});

test("init leaves a formed cluster alone", async () => {
  const names = (await client.overview()).nodes.map((member) => member.name);
  assert.deepEqual(await client.init(5), names);
  await assert.rejects(client.init(0), /from 1 to 256/);
});
