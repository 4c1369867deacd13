/** Which node gets a request, and when it is sent again. Without a network: the tests give the answers. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { AnnulusError, Client, OutcomeUnknownError } from "annulus";
import { broken, Clock, failure, type Handler, ok, refused } from "./fake.js";

/** Three nodes. `hosts` has the node of each request. */
function world(context: TestContext, answer: (request: Request, clock: Clock) => ReturnType<Handler>) {
  const clock = new Clock(context);
  const hosts: string[] = [];
  const fetch = async (url: string | URL | Request, init?: RequestInit) => {
    const request = new Request(url, init);
    hosts.push(new URL(request.url).host);
    return answer(request, clock);
  };
  const bucket = new Client(["a", "b", "c"], { discover: false, fetch }).bucket("b");
  return { bucket, clock, hosts, count: (host: string) => hosts.filter((other) => other === host).length };
}

function answers(...handlers: Handler[]): Handler {
  const remaining = handlers.values();
  return (request) => (remaining.next().value as Handler)(request);
}

test("healthy nodes take turns", async (t) => {
  const { bucket, hosts } = world(t, ok);
  for (let i = 0; i < 6; i++) await bucket.get("k");
  assert.deepEqual(hosts.sort(), ["a", "a", "b", "b", "c", "c"]);
});

test("a node that failed is avoided, and tried again later", async (t) => {
  let isDown = true;
  const { bucket, clock, count } = world(t, (request) =>
    isDown && request.url.startsWith("http://b/") ? refused() : ok(request),
  );
  for (let i = 0; i < 9; i++) await bucket.get("k");
  assert.equal(count("b"), 1);
  isDown = false;
  clock.time += 1000;
  for (let i = 0; i < 9; i++) await bucket.get("k");
  assert.ok(count("b") > 2);
});

test("a timeout can be longer than timers can wait", async (t) => {
  const { bucket } = world(t, ok);
  for (const timeout of ["365d", Number.POSITIVE_INFINITY]) await bucket.get("k", { timeout });
});

const notDone = { refused, "503 none": failure(503, { outcome: "none" }), 429: failure(429) };
const perhapsDone = { broken, "503 unknown": failure(503, { outcome: "unknown" }), 502: failure(502) };

for (const [name, handler] of Object.entries({ ...notDone, ...perhapsDone })) {
  test(`a read is sent to another node after: ${name}`, async (t) => {
    const { bucket, hosts } = world(t, answers(handler, ok));
    await bucket.get("k");
    assert.equal(new Set(hosts).size, 2);
  });
}

for (const [name, handler] of Object.entries(notDone)) {
  test(`a write that was certainly not done is sent again after: ${name}`, async (t) => {
    await world(t, answers(handler, ok)).bucket.put("k", 1);
  });
}

for (const [name, handler] of Object.entries(perhapsDone)) {
  test(`a write that may have been done is not sent again, after: ${name}`, async (t) => {
    await assert.rejects(world(t, answers(handler)).bucket.put("k", 1), (error) => {
      assert.ok(error instanceof OutcomeUnknownError);
      assert.equal(error.outcome, "unknown");
      assert.match(error.message, /may or may not have taken effect/);
      return true;
    });
  });
}

test("an error has the members of the problem document", async (t) => {
  const problem = { type: "urn:annulus:problem:invalid-key", detail: "it is empty", limit: 1024 };
  await assert.rejects(world(t, failure(400, problem)).bucket.put("k", 1), (error) => {
    assert.ok(error instanceof AnnulusError);
    const { name, type, title, detail, status, outcome } = error;
    assert.deepEqual(
      { name, type, title, detail, status, outcome, limit: error.problem.limit },
      { ...problem, name: "AnnulusError", title: "a title", status: 400, outcome: "none" },
    );
    assert.match(
      error.message,
      /^put b\/k failed: a title: it is empty \(status 400 from http:.*Nothing was written\.$/,
    );
    return true;
  });
});

test("an error prefers an answer to a node that is down", async (t) => {
  const busy = failure(503, { outcome: "none" }, { "retry-after": "20" });
  const { bucket } = world(t, answers(refused, busy, refused));
  await assert.rejects(bucket.get("k"), /status 503 from http:\/\/.*, attempts: 3/);
});

test("the error page of a proxy becomes the detail", async (t) => {
  const { bucket } = world(t, () => new Response("<h1>no</h1>", { status: 403, statusText: "Forbidden" }));
  await assert.rejects(bucket.get("k"), /Forbidden: <h1>no<\/h1>/);
});

test("a call ends in time", async (t) => {
  for (const answer of [refused, failure(503, { outcome: "none" }), (_: Request, clock: Clock) => clock.hang(_)]) {
    const { bucket, clock } = world(t, answer);
    await assert.rejects(bucket.get("k"), AnnulusError);
    assert.ok(clock.time > 8000 && clock.time <= 10_003, `it took ${clock.time} ms`);
  }
});

test("a node that hangs leaves time for the others", async (t) => {
  let requests = 0;
  const { bucket, clock } = world(t, (request, clock) => (++requests < 3 ? clock.hang(request) : ok(request)));
  await bucket.get("k");
  assert.equal(clock.time, 5000);
});

test("a declaration may take all the time of the call", async (t) => {
  const { bucket, clock } = world(t, (request, clock) => clock.hang(request));
  await assert.rejects(bucket.declare({ n: 2 }), OutcomeUnknownError);
  assert.equal(clock.time, 10_000);
});

test("the client waits as long as the nodes ask", async (t) => {
  const busy = failure(503, { outcome: "none" }, { "retry-after": "3" });
  const { bucket, clock } = world(t, answers(busy, busy, busy, ok));
  await bucket.get("k");
  assert.equal(clock.time, 3000);
});

test("the client learns the other nodes", async () => {
  const hosts: string[] = [];
  const nodes = [
    { http: "b:1", state: "alive" },
    { http: "c:1", state: "down" },
  ];
  const fetch = async (url: string | URL | Request) => {
    const { host, pathname } = new URL(String(url));
    if (pathname === "/v1/cluster") return Response.json({ nodes });
    hosts.push(host);
    return ok(new Request(url));
  };
  const bucket = new Client("a:1", { fetch }).bucket("b");
  for (let i = 0; i < 5; i++) await bucket.get("k");
  assert.deepEqual([...new Set(hosts)].sort(), ["a:1", "b:1"]);
});

for (const given of ["a:1", "balancer"]) {
  test(`from ${given}, nodes of other regions are used only if no other is left`, async () => {
    const hosts: string[] = [];
    const regions = { a: "eu", b: "us", c: "eu" };
    const nodes = Object.entries(regions).map(([name, region]) => ({
      name,
      region,
      http: `${name}:1`,
      state: "alive",
    }));
    const down = new Set<string>();
    const fetch = async (url: string | URL | Request) => {
      const { host, pathname } = new URL(String(url));
      if (pathname === "/v1/cluster") return Response.json({ epoch: 1, node: "a", nodes });
      if (pathname === "/v1/ring") return Response.json({ epoch: 1, owners: [["b", "c"]] });
      hosts.push(host);
      return down.has(host) ? refused() : ok(new Request(url));
    };
    const bucket = new Client(given, { fetch }).bucket("b");
    for (let i = 0; i < 9; i++) await bucket.get("k");
    for (let i = 0; i < 9; i++) await bucket.delete("k");
    assert.ok(!hosts.includes("b:1"), "b is in another region");
    assert.equal(hosts.at(-1), "c:1", "c is the only owner in the same region");
    for (const host of [given, "a:1", "c:1"]) down.add(host);
    await bucket.get("k");
    assert.equal(hosts.at(-1), "b:1");
  });
}

test("in a browser, the client uses only the given nodes", async (t) => {
  Object.defineProperty(globalThis, "location", { value: { origin: "http://page" }, configurable: true });
  t.after(() => Reflect.deleteProperty(globalThis, "location"));
  const urls: string[] = [];
  t.mock.method(globalThis, "fetch", async function (this: unknown, url: string) {
    assert.equal(this, undefined, "browsers refuse a call as a method of another object");
    urls.push(url);
    return ok(new Request(url));
  });
  await new Client("http://page/annulus").bucket("b").get("k");
  assert.deepEqual(urls, ["http://page/annulus/v1/kv/b/k?timeout=2250ms"]);
});

test("an aborted call throws the reason", async () => {
  const controller = new AbortController();
  const fetch = async () => {
    controller.abort(new Error("the user left"));
    return refused();
  };
  const bucket = new Client("a", { fetch }).bucket("b");
  await assert.rejects(bucket.put("k", 1, { signal: controller.signal }), /the user left/);
});

test("a pause ends when the call is aborted", async () => {
  const controller = new AbortController();
  const busy = failure(503, { outcome: "none" }, { "retry-after": "5" });
  const fetch = async () => {
    setImmediate(() => controller.abort(new Error("the user left")));
    return busy(new Request("http://a"));
  };
  const bucket = new Client("a", { fetch }).bucket("b");
  const start = performance.now();
  await assert.rejects(bucket.get("k", { signal: controller.signal }), /the user left/);
  assert.ok(performance.now() - start < 4000);
});

test("invalid URLs are refused", () => {
  for (const urls of ["ftp://a", "http://", "http://a?b=c", "http://user@a", []]) {
    assert.throws(() => new Client(urls), /URL/);
  }
});

test("an idempotent write is sent again after an unknown outcome", async (t) => {
  const { bucket, hosts } = world(t, answers(broken, ok));
  await bucket.put("k", 1, { idempotent: true });
  assert.equal(hosts.length, 2);
  const guarded = world(t, answers(broken, failure(412))).bucket.put("k", 1, { idempotent: true, ifAbsent: true });
  await assert.rejects(guarded, OutcomeUnknownError, "the first attempt may have made the condition fail");
});

test("requests wait for each other, in the order in which they came", async () => {
  const sent: string[] = [];
  let [active, most] = [0, 0];
  const fetch = async (url: string | URL | Request) => {
    sent.push(new URL(String(url)).pathname.slice(9));
    most = Math.max(most, ++active);
    await new Promise((resolve) => setTimeout(resolve, 1));
    active -= 1;
    return ok(new Request(url));
  };
  const bucket = new Client("a", { discover: false, connections: 3, fetch }).bucket("b");
  const keys = Array.from({ length: 20 }, (_, number) => `${number}`);
  await Promise.all(keys.map((key) => bucket.put(key, 1)));
  assert.deepEqual([sent, most], [keys, 3]);
});

test("a write that is not sent in time has the outcome none", async () => {
  const fetch = () => new Promise<Response>(() => {});
  const bucket = new Client("a", { discover: false, connections: 1, fetch }).bucket("b");
  const controller = new AbortController();
  bucket.put("first", 1, { timeout: 60_000 }).catch(() => {});
  const aborted = bucket.put("aborted", 1, { signal: controller.signal });
  controller.abort(new Error("enough"));
  await assert.rejects(aborted, /enough/);
  await assert.rejects(bucket.put("second", 1, { timeout: "30ms" }), (error) => {
    assert.ok(error instanceof AnnulusError);
    assert.equal(error.outcome, "none");
    return true;
  });
});

test("retries are logged", async (t) => {
  new Clock(t);
  const messages: string[] = [];
  const remaining = [refused, ok].values();
  const fetch = async (url: string | URL | Request) => (remaining.next().value as Handler)(new Request(url));
  await new Client("a", { discover: false, fetch, log: (message) => messages.push(message) }).bucket("b").get("k");
  assert.deepEqual(messages, ["get b/k: cannot connect: refused (http://a, attempt 1). It is tried again"]);
});

test("errors contain no passwords and no session tokens", async () => {
  for (const url of ["http://mia:secret@a", "http://:secret@a", "mia:secret@a:b", "http://a?key=secret"]) {
    assert.throws(
      () => new Client(url),
      (error: Error) => /invalid node URL/.test(error.message) && !/secret/.test(error.message),
    );
  }
  const session = new Client("a").session("secret\n1");
  await assert.rejects(session.bucket("b").get("k"), (error: Error) => !/secret/.test(`${error.stack}${error.cause}`));
});

for (const [given, other] of [
  ["https://a:1", "https://b:1"],
  ["http://a:1", "http://b:1"],
]) {
  test(`nodes are learned with the scheme of ${given}`, async () => {
    const origins = new Set<string>();
    const fetch = async (url: string | URL | Request) => {
      origins.add(new URL(String(url)).origin);
      const nodes = [{ name: "b", http: "b:1", state: "alive" }];
      return String(url).includes("/v1/cluster") ? Response.json({ nodes }) : ok(new Request(url));
    };
    const bucket = new Client(given as string, { fetch }).bucket("b");
    for (let i = 0; i < 5; i++) await bucket.get("k");
    assert.deepEqual([...origins], [given, other]);
  });
}

test("without a log, the client warns once if it can connect to no node", async (t) => {
  const { bucket } = world(t, refused);
  const warn = t.mock.method(console, "warn", () => {});
  for (const key of ["a", "b"]) await assert.rejects(bucket.get(key), AnnulusError);
  assert.equal(warn.mock.callCount(), 1);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /^annulus: cannot connect: refused \(http:\/\/.*try again/);
});
