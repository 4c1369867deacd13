/** Strong buckets with real nodes: revisions, atomic batches, and retries that count once. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type Bucket, Client, ConditionFailedError, OutcomeUnknownError } from "annulus";
import { localCluster } from "./local-cluster.js";
import { Relay } from "./relay.js";

const { cluster, urls } = await localCluster(10);
const client = new Client(urls[0]);

before(() => cluster("up", "3"));
after(() => cluster("wipe"));

async function strong<T = number>(name: string): Promise<Bucket<T>> {
  const bucket = client.bucket<T>(name);
  await bucket.declare({ consistency: "strong" });
  return bucket;
}

const add = (n = 0) => n + 1;

test("a context and a condition must both hold", async () => {
  const bucket = await strong<number>("both");
  const stale = await bucket.write("k", 1, { context: "0", ifAbsent: true });
  const { context, etag } = await bucket.write("k", 2, { context: stale.context, ifMatch: "*" });
  for (const options of [
    { context: stale.context, ifMatch: "*" },
    { context: stale.context, ifMatch: etag },
    { context, ifMatch: stale.etag },
    { context: "0", ifMatch: "*" },
  ]) {
    await assert.rejects(bucket.put("k", 3, options), ConditionFailedError);
    await assert.rejects(bucket.delete("k", options), ConditionFailedError);
  }
  await bucket.delete("k", { context, ifMatch: etag });
  await assert.rejects(bucket.put("k", 3, { context, ifAbsent: true }), ConditionFailedError);
  await assert.rejects(bucket.put("k", 3, { context: "0", ifMatch: "*" }), ConditionFailedError);
  assert.equal(await bucket.get("k"), undefined);
});

test("revisions rise, and contexts are conditions", async () => {
  const bucket = await strong("revisions");
  const absent = await bucket.read("k");
  assert.deepEqual([absent.value, absent.revision], [undefined, undefined]);
  const first = await bucket.write("k", 1, { context: absent.context });
  const second = await bucket.write("k", 2, { ifMatch: first.etag });
  assert.ok(first.revision && second.revision && second.revision > first.revision);
  const { value, revision, etag, isStale, context } = await bucket.read("k");
  assert.deepEqual([value, revision, etag, isStale], [2, second.revision, second.etag, undefined]);
  for (const { context } of [absent, first])
    await assert.rejects(bucket.put("k", 3, { context }), ConditionFailedError);
  await bucket.put("k", 4, { context: await bucket.delete("k", { context }) });
  assert.ok((await bucket.read("k", { stale: true })).isStale);
});

test("the other calls work in a strong bucket", async () => {
  const bucket = await strong("ordinary");
  await bucket.putMany(Object.entries({ a: 1, b: 2 }));
  assert.deepEqual(Object.fromEntries(await bucket.getMany(["a", "b", "c"])), { a: 1, b: 2 });
  for (const [key, { context, etag, revision }] of await bucket.readMany(["a", "c"])) {
    const single = await bucket.read(key);
    assert.deepEqual([context, etag, revision], [single.context, single.etag, single.revision]);
  }
  assert.deepEqual([await bucket.touch("a", { ttl: "1h" }), await bucket.touch("c", { ttl: "1h" })], [true, false]);
  const { expires } = await bucket.read("a");
  await bucket.update("a", add);
  assert.ok(expires);
  assert.deepEqual((await bucket.read("a")).expires, expires);
  const mine = client.session().bucket<number>("ordinary");
  await mine.put("b", add(await mine.get("b")));
  await mine.delete("b");
  assert.equal(await bucket.clear(), 1);
});

test("a declaration can be sent back", async () => {
  const bucket = await strong("declared");
  const read = async () => (await client.buckets()).find(({ bucket }) => bucket === "declared");
  const found = await read();
  assert.deepEqual([found?.consistency, found?.survives], ["strong", "node"]);
  await bucket.declare({ ...found, conflicts: "siblings" });
  assert.deepEqual(await read(), found);
  const groups = await client.groups();
  assert.ok(groups && groups.all > 0 && groups.held === groups.all && groups.withoutLeader >= 0);
  assert.equal(await client.bucket("not-strong").group("k"), undefined);
});

test("requests go to the first owner of the group", async () => {
  const bucket = await strong("routed");
  const nodes = await client.nodes();
  const numbered = Array.from({ length: 10 }, (_, n) => `${n}/{${n}é}`);
  for (const key of ["eve", "{eve}/cart", "{}/{mia}/{cart}", "{eve", "{{a}}", ...numbered]) {
    const { owners, group } = await (await fetch(`${urls[0]}/v1/ring/routed/${encodeURIComponent(key)}`)).json();
    const asked: string[] = [];
    await bucket.get(key, { explain: ({ url }) => asked.push(url) });
    assert.equal(asked[0], `http://${nodes.find(({ name }) => name === owners[0])?.http}`, key);
    assert.equal((await bucket.group(key))?.number, group.number);
  }
});

test("contended updates are exact", async () => {
  const bucket = await strong("contended");
  const buckets = [...urls, urls].map((url) => new Client(url, { timeout: "1m" }).bucket<number>("contended"));
  const results = await Promise.all(buckets.flatMap((own) => Array.from({ length: 10 }, () => own.update("k", add))));
  assert.deepEqual([new Set(results).size, await bucket.get("k")], [40, 40]);
});

test("an atomic batch does all or nothing", async () => {
  const bucket = await strong<unknown>("atomic");
  const [a, b] = await bucket.atomic([
    { op: "put", key: "{t}/a", value: { n: 1 }, ifAbsent: true },
    { op: "put", key: "{t}/b", value: "text", ttl: "1h", meta: { m: "x" } },
  ]);
  assert.ok(a.revision && a.revision === b.revision);
  const failing = bucket.atomic([
    { op: "delete", key: "{t}/a" },
    { op: "check", key: "{t}/b", ifAbsent: true },
  ]);
  await assert.rejects(failing, { name: "ConditionFailedError", line: 2, outcome: "none" });
  const found = await bucket.atomic(["{t}/a", "{t}/b", "{t}/c"].map((key) => ({ op: "get", key })));
  assert.deepEqual(
    found.map(({ value }) => value),
    [{ n: 1 }, "text", undefined],
  );
  assert.deepEqual(
    found.map(({ revision }) => revision),
    [a.revision, a.revision, undefined],
  );
  assert.ok(found[1]?.expires);
  await bucket.atomic([
    { op: "delete", key: "{t}/a", ifMatch: a.etag },
    { op: "check", key: "{t}/b", ifMatch: b.etag },
  ]);
  assert.equal(await bucket.get("{t}/a"), undefined);
  const put = (key: string) => ({ op: "put", key, value: 1 }) as const;
  for (const keys of [["{t}/a", "{u}/a"], ["k", "k"], Array.from({ length: 101 }, (_, n) => `{t}${n}`)]) {
    await assert.rejects(bucket.atomic(keys.map(put)), { status: 400, outcome: "none" });
  }
  await assert.rejects(bucket.atomic([{ ...put("k"), ifmatch: a.etag }]), /Did you mean "ifMatch"/);
  await assert.rejects(client.bucket("not-strong").atomic([put("k")]), /not strong/);
});

test("a feed has revisions and whole tokens", async () => {
  const bucket = await strong("followed");
  await bucket.put("{t}/old", 0);
  const changes = bucket.changes({ since: "beginning", timeout: "1s" });
  for await (const { key } of changes) assert.equal(key, "{t}/old");
  const [{ revision }] = await bucket.atomic([
    { op: "put", key: "{t}/new", value: 1 },
    { op: "delete", key: "{t}/old" },
  ]);
  const seen: Record<string, unknown> = {};
  for await (const change of changes) seen[change.key] = [change.value, change.revision];
  assert.deepEqual(seen, { "{t}/new": [1, revision], "{t}/old": [undefined, revision] });
  assert.ok(changes.isWhole);
});

test("a retry after a lost answer counts once", async (t) => {
  await client.counters("once").declare({ consistency: "strong" });
  const direct = await strong("once-values");
  const relay = new Relay();
  const unlucky = await relay.clientOf(urls[0], t);
  const [counters, values] = [unlucky.counters("once"), unlucky.bucket<number>("once-values")];
  // At first, the client does not know that the bucket is strong.
  for (const total of [1n, 2n]) {
    relay.loseAnswer();
    assert.equal(await counters.increment("k"), total);
  }
  relay.loseAnswer();
  const [{ value }] = await counters.atomic([{ op: "increment", key: "k", by: 2n ** 60n }]);
  assert.equal(value, 2n ** 60n + 2n);
  relay.loseAnswer();
  assert.equal(await values.update("k", add), 1);
  relay.loseAnswer(() => direct.delete("k"));
  await assert.rejects(values.put("k", 2, { ifAbsent: true }), ConditionFailedError);
  assert.equal(relay.writes.filter((write) => write.includes("idempotency-ttl: 40s")).length, 10);
  assert.equal((await counters.atomic([{ op: "get", key: "k" }]))[0].value, value);
});

test("an idempotency key of the caller holds for later calls", async () => {
  const counters = client.counters("own-key");
  await counters.declare({ consistency: "strong" });
  const options = { idempotencyKey: "order-17" };
  assert.deepEqual([await counters.increment("k", 1, options), await counters.increment("k", 1, options)], [1n, 1n]);
  await assert.rejects(counters.increment("k", 2, options), { status: 422 });
  for (const idempotencyKey of ["", "a b", "a\r\nb", "x".repeat(256)]) {
    await assert.rejects(counters.increment("k", 1, { idempotencyKey }), TypeError);
  }
});

test("an eventual increment is not repeated", async (t) => {
  const direct = client.counters("redeclared");
  await direct.declare({ consistency: "strong" });
  const relay = new Relay();
  const counters = (await relay.clientOf(urls[0], t)).counters("redeclared");
  await counters.get("k"); // From now on, this client takes the bucket for strong.
  await direct.undeclare();
  await direct.declare();
  for (const total of [1n, 2n]) {
    relay.loseAnswer();
    await assert.rejects(counters.increment("k"), OutcomeUnknownError);
    assert.equal(await direct.get("k"), total);
  }
  assert.deepEqual(
    relay.writes.map((write) => write.includes("idempotency-key")),
    [true, false],
  );
});

for (const consistency of ["eventual", "strong"] as const) {
  test(`a declaration is read, and writes say what they have found (${consistency})`, async () => {
    const bucket = client.bucket(`present-${consistency}`);
    assert.equal(await bucket.declaration(), undefined);
    await bucket.declare({ consistency, ttl: "1h" });
    const listed = (await client.buckets()).find((found) => found.bucket === bucket.name);
    assert.deepEqual(await bucket.declaration(), listed);
    await bucket.put("k", 1);
    assert.deepEqual([await bucket.deleteIfPresent("k"), await bucket.deleteIfPresent("k")], [true, false]);

    const counters = client.counters(`totals-${consistency}`);
    await counters.declare({ consistency });
    const { count, expires } = await counters.add("k", 2, { ttl: "1h" });
    assert.ok(count === 2n && expires && expires > new Date());
    assert.deepEqual(await counters.add("k", 1, { ttl: "1m" }), { count: 3n, expires });
    assert.deepEqual(await counters.add("lasting"), { count: 1n, expires: undefined });
  });
}
