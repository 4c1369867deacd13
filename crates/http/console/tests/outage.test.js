// An outage from its beginning to its end: what the page says about the data, and what it remembers.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { go, keep, launch, see, visit } from "./browser.js";
import { eventually, Nodes } from "./nodes.js";

const nodes = new Nodes({ base: 21510, size: 3 });
const browser = await launch();
/** @param {string} method @param {string} path */
const status = async (method, path) =>
  (await fetch(`${nodes.url()}/v1/kv/${path}`, { method, body: method === "PUT" ? "x" : null })).status;

before(async () => {
  await nodes.up();
  await nodes.send("PUT", "buckets/orders", "{}");
  await nodes.send("PUT", "buckets/locks", '{"consistency":"strong"}');
  for (let i = 0; i < 25; i++) await nodes.send("PUT", `kv/orders/${i}?w=all`, "bread");
});
after(() => Promise.all([browser.close(), nodes.down()]));

test("the page opens with the load from before, and the sizes of buckets", async () => {
  await eventually(async () => (await (await nodes.send("GET", "history")).json()).samples.length >= 2);
  await visit(browser, nodes.url(), {}, async (page) => {
    // With at most two polls, a point far to the left can only come from the nodes' history.
    const line = page.getByRole("img", { name: "Graph: Requests" }).locator("path");
    const overview = await (await nodes.send("GET", "overview")).json();
    await see(page, "Live from n1");
    let polls = 0;
    await page.route(/v1\/overview/, (route) => polls++ < 2 && route.fulfill({ json: overview }));
    await page.reload();
    await eventually(async () => Number((await line.getAttribute("d"))?.match(/^M([\d.]+)/)?.[1]) < 85);
    await page.unrouteAll({ behavior: "ignoreErrors" });
    await page.reload();
    await go(page, "Data");
    await see(page.locator("tr", { hasText: "orders" }), /^25$/);
    await keep(page, "sizes");
  });
});

test("the page says what can be read and written while nodes die, and lists the events", () =>
  visit(browser, nodes.url(), {}, async (page) => {
    const availability = page.getByRole("region", { name: "Availability" });
    await see(availability, "All data can be read and written.");
    await see(availability, "No copies are missing.");

    await nodes.kill(3);
    await see(availability, /^\d+ of \d+ copies are missing/);
    await see(availability, "Undeclared buckets, and orders: each key has at least 2 copies left.");
    await see(availability, "Bucket locks: each key has at least 2 copies left.");
    assert.deepEqual([await status("GET", "orders/1"), await status("PUT", "orders/new")], [200, 204]);
    await eventually(async () => (await status("PUT", "locks/a")) === 204);
    await page.getByRole("link", { name: "n3" }).click();
    await see(page.locator("tr"), "n3 is down.");
    await keep(page, "outage-dead-node");
    await go(page, "Events");
    await see(page, /groups of strong buckets elected a new leader/);

    await nodes.kill(2);
    await see(page, "Some data cannot be read or written through n1.");
    await page.getByRole("link", { name: "Show the buckets" }).click();
    await see(availability, "Undeclared buckets, and orders: reads fail for all keys; writes fail for all keys");
    await see(availability, "Bucket locks: reads fail for all keys; writes fail for all keys");
    await see(availability, "it may itself be cut off");
    assert.deepEqual([await status("GET", "orders/1"), await status("PUT", "orders/new")], [503, 503]);
    await keep(page, "outage-now");

    nodes.start(2);
    nodes.start(3);
    await see(availability, "No copies are missing.");
    await see(page, "All is well");
    await page.getByRole("link", { name: "n2" }).click();
    await see(page, "Disk free");
    await see(page, "n2 is back.");
    await keep(page, "outage-node");
    await go(page, "Events");
    await see(page, "n3 is back.");
    await keep(page, "outage-events");
  }));
