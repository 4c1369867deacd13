// The view "Data", with bad input, and pages of other origins.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { after, before, test } from "node:test";
import { POLICY } from "../tools/disk.js";
import { keep, launch, PHONE, press, see, visit } from "./browser.js";
import { eventually, Nodes } from "./nodes.js";

const nodes = new Nodes({ base: 21200, size: 3 });
const browser = await launch();
const at = (/** @type {string} */ path) => `${nodes.url()}/#/data/${path}`;
const type = (/** @type {string} */ name) => ({ "content-type": name });
const stored = async (/** @type {string} */ path) => nodes.send("GET", `kv/${path}?r=all`);

before(async () => {
  await nodes.up();
  await nodes.send("PUT", "buckets/b", "{}");
});
after(() => Promise.all([browser.close(), nodes.down()]));

test("a proxy that changes the path cannot make the page show another key", async () => {
  await nodes.send("PUT", "kv/proxied/s%2Fk", "neighbour");
  await visit(browser, at(""), { refusals: /404.*buckets/ }, async (page) => {
    // nginx does this if `proxy_pass` has a path.
    await page.route(/%2F%2F/, (route) => route.continue({ url: route.request().url().replace("%2F%2F", "/") }));
    await page.goto(at("proxied/s%2F%2Fk"));
    await see(page, "A proxy has changed the key");
    assert.equal(await page.getByText("neighbour").count(), 0);
  });
});

test("keys and values are shown as text, whatever they contain", async () => {
  const markup = "<img src=x onerror=alert(1)><script>alert(2)</script>";
  const cases = [
    { key: encodeURIComponent(markup), link: markup, value: markup, shown: markup },
    { key: "a%2F..%2Fb", link: "a/../b", value: "not b", shown: "not b" },
    { key: "%FF%00%20%25%3F%23%2B", link: "\\xFF\\x00 %?#+", value: new Uint8Array([255, 254, 0]), shown: "FF FE 00" },
    { key: "K%C3%B6ln%E2%80%AE", link: "Köln\\xE2\\x80\\xAE", value: "", shown: "The value is empty" },
    { key: "json", link: "json", value: '{"id":9007199254740993,"a":["x, y",{}]}', shown: '"id": 9007199254740993' },
  ];
  for (const { key, value } of cases) await nodes.send("PUT", `kv/b/${key}`, value, type("text/html"));
  await nodes.send("POST", "batch", '{"op":"put","bucket":"b","key":"..","text":"up"}').then((answer) => answer.text());

  await visit(browser, at("b"), { refusals: /416|404.*missing/ }, async (page) => {
    await see(page, "a/../b");
    await keep(page, "keys");
    for (const [i, { link, shown }] of cases.entries()) {
      await page.getByRole("link", { name: link, exact: true }).click();
      await see(page.locator(".card").first(), shown);
      assert.equal(await page.locator("main img, main script").count(), 0);
      if (i === 0) await keep(page, "key-html");
      await page.goBack();
    }
    await page.getByRole("link", { name: "..", exact: true }).click();
    await see(page, "A browser cannot address this key");
    await page.goto(at("b/missing"));
    await see(page, "This key has no value");
    await page.goto(at("../cluster"));
    await see(page, "The name of a bucket has");
  });
});

test("images appear, and an SVG runs no script", async () => {
  const svg =
    '<svg xmlns="http://www.w3.org/2000/svg" width="90" height="90" onload="alert(1)"><circle cx="45" cy="45" r="40"/></svg>';
  const gif = Buffer.from("R0lGODlhAQABAIAAAAAAAP///ywAAAAAAQABAAACAUwAOw==", "base64");
  await nodes.send("PUT", "kv/b/svg", svg, type("image/svg+xml"));
  await nodes.send("PUT", "kv/b/gif", gif, type("image/gif"));
  await visit(browser, at("b/svg"), {}, async (page) => {
    await page.locator('img.value[src^="data:"]').evaluate((image) => /** @type {HTMLImageElement} */ (image).decode());
    await page.goto(at("b/gif"));
    await page.locator('img.value[src^="blob:"]').evaluate((image) => /** @type {HTMLImageElement} */ (image).decode());
  });
});

test("large values are loaded only on request, and merged whole", async () => {
  const huge = `x${"ä".repeat(4 * 1024 * 1024 - 1)}y`;
  await nodes.send("PUT", "kv/b/huge?timeout=30s", huge);
  await nodes.siblings("b/large", ["1".repeat(300_000), ""]);
  await visit(browser, at("b"), { refusals: /416/ }, async (page) => {
    let largest = 0;
    page.on("response", (response) => {
      if (response.request().method() === "GET")
        largest = Math.max(largest, +(response.headers()["content-length"] ?? 0));
    });
    await page.goto(at("b/huge"));
    await see(page, "These are the first 64 KiB");
    await see(page, "8 MiB");
    await page.goto(at("b/large"));
    await see(page, "These siblings are large");
    assert.equal(largest, 65_536);

    await press(page, "Load all");
    const first = page.locator("article").first();
    await see(first, "These are the first 64 KiB");
    assert.equal(await first.getByRole("button", { name: "Edit" }).count(), 0);
    await press(page, "Keep this one");
    await press(page, "Replace the siblings");
    await see(page, "The merged value was written");
    assert.equal(await (await stored("b/large")).text(), "1".repeat(300_000));

    await page.goto(at("b/huge"));
    await see(page, "8 MiB");
    const download = page.waitForEvent("download");
    await press(page, "Download");
    assert((await readFile(await (await download).path(), "utf8")) === huge);
  });
});

test("a merge replaces the siblings that it has seen, and no later write", async () => {
  const headers = { ...type("application/json"), "annulus-meta-author": "Mia" };
  await nodes.siblings("b/cart", ['["bread"]', '["milk","tea"]'], headers);
  await visit(browser, at("b/cart"), {}, async (page) => {
    await press(page, "Edit");
    await page.getByLabel("Merged value").fill('["bread","milk","tea"]');
    for (const place of ["article", "td"]) await see(page.locator(place), /\d\d:\d\d:\d\d\.\d{3}/);
    await keep(page, "siblings");
    await page.setViewportSize(PHONE.viewport);
    await keep(page, "phone-siblings");
    await page.setViewportSize({ width: 1280, height: 800 });
    await press(page, "Merge…");
    await keep(page, "merge-confirmation");
    assert.equal((await stored("b/cart")).status, 300);

    const context = (await stored("b/cart")).headers.get("annulus-context") ?? "";
    await nodes.send("PUT", "kv/b/cart", '["late"]', { "annulus-context": context });
    await press(page, "Replace the siblings");
    await see(page.locator("article"), "late");
    await page.locator("section", { hasText: "Steps of the write" }).locator("li").first().waitFor();
    await page.getByRole("button", { name: "Keep this one" }).last().click();
    await press(page, "Replace the siblings");
    await page.getByRole("heading", { name: "Value", exact: true }).waitFor();
    await keep(page, "merged");
    const merged = await stored("b/cart");
    assert.equal(await merged.text(), '["bread","milk","tea"]');
    for (const [name, value] of Object.entries(headers)) assert.equal(merged.headers.get(name), value);
  });
});

/** Writes a sibling for each `ttl`. @param {string} path @param {string[]} ttls */
async function expiring(path, ttls) {
  const missing = await fetch(`${nodes.url()}/v1/kv/${path}`, { method: "HEAD" });
  const context = { "annulus-context": missing.headers.get("annulus-context") ?? "" };
  for (const [i, ttl] of ttls.entries()) await nodes.send("PUT", `kv/${path}?w=all&ttl=${ttl}`, `value ${i}`, context);
}

/**
 * Edits the first of two siblings, opens the dialog, and waits until that sibling has expired. The second has the
 * same `ttl` unless `other` is given. If the page loads too slowly to see both, it tries a longer `ttl`.
 * @param {import("playwright-core").Page} page @param {string} name @param {string} [other]
 */
async function mergeTooLate(page, name, other) {
  for (let seconds = 4; ; seconds *= 2) {
    const path = `${name}-${seconds}`;
    await expiring(path, [`${seconds}s`, other ?? `${seconds}s`]);
    await page.goto(at(path));
    await see(page.locator("h1"), `-${seconds}`);
    await see(page, "Steps of the read");
    if ((await page.locator("article").count()) < 2 && seconds < 32) continue;
    await press(page, "Edit");
    await page.getByLabel("Merged value").fill("merged");
    await press(page, "Merge…");
    await eventually(async () => (await fetch(`${nodes.url()}/v1/kv/${path}`)).status === (other ? 200 : 404));
    return path;
  }
}

test("a merge never expires if one sibling never does, also in a bucket with a ttl", async () => {
  await nodes.send("PUT", "buckets/brief", '{"ttl":"1h"}');
  await visit(browser, at("b"), { refusals: /404/ }, async (page) => {
    const path = await mergeTooLate(page, "brief/mixed", "never");
    const dialog = await page.getByRole("dialog").innerText();
    await page.locator("dialog .primary").click();
    await see(page, "The merged value was written");
    const merged = await stored(path);
    assert.equal(await merged.text(), "merged");
    assert.equal(merged.headers.get("annulus-expires"), null);
    assert.match(dialog, /never expires/);
  });
});

test("a kept sibling lasts as long as the longest-lived one", async () => {
  await expiring("b/longest", ["1h", "3h", "2h"]);
  const { siblings } = await (await stored("b/longest")).json();
  await visit(browser, at("b/longest"), {}, async (page) => {
    await press(page, "Keep this one");
    await see(page.getByRole("dialog"), /It expires at \d{4}-/);
    await press(page, "Replace the siblings");
    await see(page, "The merged value was written");
    assert.equal((await stored("b/longest")).headers.get("annulus-expires"), siblings[1].expires);
  });
});

test("nothing is written after all siblings have expired, even if the browser's clock is behind", () =>
  visit(browser, at("b"), { refusals: /404/ }, async (page) => {
    await page.clock.setFixedTime(new Date("2020-01-01"));
    let writes = 0;
    page.on("request", (request) => {
      if (request.method() === "PUT") writes++;
    });
    await mergeTooLate(page, "b/gone");
    await press(page, "Replace the siblings");
    await see(page.getByRole("alert"), "Nothing was written");
    await press(page, "Go back");
    assert.equal(await page.getByLabel("Merged value").inputValue(), "merged");
    assert.equal(writes, 0);
  }));

test("a draft survives reading again, whatever has become of the siblings", async () => {
  await nodes.siblings("b/draft", ["one", "two"]);
  await visit(browser, at("b/draft"), { refusals: /404/ }, async (page) => {
    await press(page, "Edit");
    await page.getByLabel("Merged value").fill("my draft");
    /** @param {string} shown */
    async function readAgain(shown) {
      await press(page, "Read again");
      await see(page, shown);
      assert.equal(await page.getByLabel("Merged value").inputValue(), "my draft");
    }
    await nodes.send("DELETE", "kv/b/draft?w=all");
    await readAgain("This key has no value");
    await nodes.siblings("b/draft", ["three", "four", "five"]);
    await readAgain("3 siblings");
    await see(page, "The key has changed since you began this draft");
    await keep(page, "draft-outdated");
    await press(page, "Merge…");
    await press(page, "Replace the siblings");
    await page.getByLabel("Merged value").waitFor({ state: "detached" });
    assert.equal(await (await stored("b/draft")).text(), "my draft");
  });
});

test("siblings that a text field would alter cannot be edited, and are kept byte for byte", async () => {
  const binary = new Uint8Array([0xff, 0xc3, 0x28]);
  await nodes.siblings("b/binary", [binary, "one\r\ntwo"]);
  await visit(browser, at("b/binary"), {}, async (page) => {
    await see(page, "2 siblings");
    assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
    await press(page, "Keep this one");
    await press(page, "Replace the siblings");
    await see(page, "The merged value was written");
    assert.deepEqual(new Uint8Array(await (await stored("b/binary")).arrayBuffer()), binary);
  });
});

test("counters are exact, and sets and maps are tables", async () => {
  for (const conflicts of ["counter", "set", "map"])
    await nodes.send("PUT", `buckets/${conflicts}`, JSON.stringify({ conflicts }));
  await nodes.send("POST", "kv/counter/k?op=increment&by=9007199254740993");
  for (const element of ["<b>red</b>", new Uint8Array([255])]) await nodes.send("POST", "kv/set/k?op=add", element);
  await nodes.send("POST", "kv/map/k?op=set&field=__proto__", "Bonn");
  await visit(browser, at("counter/k"), {}, async (page) => {
    await see(page, "9,007,199,254,740,993");
    await page.goto(at("set/k"));
    await see(page.locator("td"), "<b>red</b>");
    await see(page.locator("td"), "\\xFF");
    await page.goto(at("map/k"));
    await see(page.locator("tr", { hasText: "__proto__" }), "Bonn");
    await keep(page, "map");
  });
});

test("the keyboard alone finds a key, and polling disturbs no typing", async () => {
  const lines = Array.from({ length: 150 }, (_, i) =>
    JSON.stringify({ op: "put", bucket: "many", key: `k/${100 + i}`, text: `value ${100 + i}` }),
  );
  await (await nodes.send("POST", "batch", lines.join("\n"))).text();
  await visit(browser, nodes.url(), { refusals: /404.*buckets\/many/ }, async (page) => {
    /** @param {import("playwright-core").Locator} target */
    async function tabTo(target) {
      for (let i = 0; !(await target.evaluate((element) => element.matches(":focus-visible"))); i++) {
        assert(i < 30, `Tab does not reach ${target}`);
        await page.keyboard.press("Tab");
      }
    }
    const link = (/** @type {string} */ name) => page.getByRole("link", { name, exact: true });
    await see(page, "Live from n1");
    for (const name of ["Data", "many"]) {
      await tabTo(link(name));
      await page.keyboard.press("Enter");
    }
    await link("Next page").press("Enter");
    await see(page, "k/249");
    await page.locator("main").focus();
    await tabTo(page.getByLabel("Prefix"));
    await page.keyboard.type("k/");
    for (let i = 0; i < 2; i++) await page.waitForResponse(/overview/);
    await page.keyboard.type("12");
    await page.keyboard.press("Enter");
    await link("k/249").waitFor({ state: "detached" });
    assert.equal(await page.locator(".keys a").count(), 10);
    await tabTo(link("k/121"));
    await page.keyboard.press("Enter");
    await see(page, "value 121");
  });
});

test("a page of another origin can neither read, write nor frame", async (t) => {
  const url = nodes.url();
  assert.equal((await fetch(url)).headers.get("content-security-policy"), POLICY);
  await nodes.send("PUT", "kv/b/secret", "mine");
  const other = createServer((_, response) => response.writeHead(200, type("text/html")).end("<p>Another site"));
  await once(other.listen(21290, "127.0.0.1"), "listening");
  const page = await browser.newPage();
  t.after(() => page.close().then(() => other.close()));
  await page.goto("http://127.0.0.1:21290/");

  const outcomes = await page.evaluate(async (url) => {
    const body = '{"op":"delete","bucket":"b","key":"secret"}';
    await fetch(`${url}/v1/batch`, { method: "POST", mode: "no-cors", body }).catch(() => {});
    const attempts = ["kv/b/secret", "overview", "explain/b/secret", "recording"].map((path) =>
      fetch(`${url}/v1/${path}`),
    );
    attempts.push(fetch(`${url}/v1/kv/b/secret`, { method: "PUT", body: "theirs" }));
    return (await Promise.allSettled(attempts)).map(({ status }) => status);
  }, url);
  assert.deepEqual(new Set(outcomes), new Set(["rejected"]));
  assert.equal(await (await stored("b/secret")).text(), "mine");

  const refusal = page.waitForEvent("console", (message) => message.text().includes("frame-ancestors"));
  await page.evaluate((src) => document.body.append(Object.assign(document.createElement("iframe"), { src })), url);
  await refusal;
});
