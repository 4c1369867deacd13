// Strong buckets in the views "Data" and "Replication".

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { go, keep, launch, press, see, visit } from "./browser.js";
import { eventually, Nodes } from "./nodes.js";

const nodes = new Nodes({ base: 21500, size: 3 });
const browser = await launch();
const at = (/** @type {string} */ path) => `${nodes.url()}/#/data/${path}`;

before(async () => {
  await nodes.up();
  await eventually(() => nodes.send("PUT", "buckets/s", '{"consistency":"strong"}'));
  await eventually(() => nodes.send("PUT", "kv/s/first", "x"));
});
after(() => Promise.all([browser.close(), nodes.down()]));

test("a strong bucket shows what it survives, and its groups", async () => {
  await visit(browser, at("s"), {}, async (page) => {
    await see(page, /^strong$/);
    await see(page, "the loss of one node");
    await go(page, "Replication");
    await see(page, "Led here");
    await keep(page, "strong-replication");
  });
});

test("a bucket that lacks keys is marked wherever it appears", async () => {
  const settings = await (await nodes.send("GET", "buckets/s")).json();
  const lacking = { ...settings, lacks_keys: true };
  const buckets = [lacking, { ...settings, bucket: "whole" }];
  await visit(browser, at("s"), {}, async (page) => {
    await see(page, "the loss of one node");
    assert.equal(await page.getByText("lacks keys").count(), 0);

    await page.route(/v1\/buckets$/, (route) => route.fulfill({ json: { buckets, complete: true } }));
    await page.route(/v1\/buckets\/s$/, (route) => route.fulfill({ json: lacking }));
    await go(page, "Data");
    await see(page, "whole");
    const marked = page.getByRole("row").filter({ hasText: "lacks keys" });
    assert.deepEqual(await marked.getByRole("link").allTextContents(), ["s"]);

    for (const url of [at("s"), at("s/first"), `${nodes.url()}/#/ring?bucket=s`]) {
      await go(page, "Replication");
      await page.goto(url);
      await see(page, "annulus bucket set s --consistency strong --accept-loss");
    }
    await page.getByLabel("Bucket", { exact: true }).focus();
    assert.equal(await page.locator("#buckets option").textContent(), "s lacks keys");
  });
});

test("a key is edited and deleted only at the revision on the screen", async () => {
  const written = await nodes.send("PUT", "kv/s/k?ttl=1h", "one", { "annulus-meta-who": "mia" });
  await visit(browser, at("s/k"), { refusals: /412|404/ }, async (page) => {
    await see(page, new RegExp(`^${written.headers.get("annulus-revision")}$`));
    await see(page, "Leader");
    await press(page, "Edit");
    await page.getByLabel("New value").fill("two");
    await keep(page, "strong-key");
    await press(page, "Save…");
    await press(page, "Replace the value");
    await see(page, "The key was changed");
    const stored = await nodes.send("GET", "kv/s/k");
    assert.equal(await stored.text(), "two");
    assert.equal(stored.headers.get("annulus-meta-who"), "mia");
    assert(stored.headers.has("annulus-expires"));
    await see(page.locator("pre"), "two");

    await nodes.send("PUT", "kv/s/k", "three");
    await press(page, "Delete…");
    await press(page, "Delete it");
    await see(page, "The condition does not hold");
    await press(page, "Go back");
    await press(page, "Read again");
    await see(page, "three");
    await press(page, "Delete…");
    await press(page, "Delete it");
    await see(page, "This key has no value");
  });
});
