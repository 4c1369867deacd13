// The views while nodes fail, and changes of the ring. The tests share a cluster, and each leaves it healthy.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { go, keep, launch, PHONE, press, see, tour, visit } from "./browser.js";
import { eventually, Nodes } from "./nodes.js";

const nodes = new Nodes({ base: 21100, size: 3 });
const browser = await launch();
const url = nodes.url();
const changes = async () => (await (await nodes.send("GET", "cluster/changes")).json()).changes;

before(async () => {
  await nodes.up();
  await nodes.send("PUT", "buckets/carts", "{}");
  await nodes.send("PUT", "consumers/search", '{"bucket":"carts"}');
});
after(() => Promise.all([browser.close(), nodes.down()]));

test("every view works while a node is killed, and Now names it", () =>
  visit(browser, url, {}, async (page) => {
    await see(page, "All is well");
    await see(page, "Latency, estimated");
    await keep(page, "healthy-now");
    const download = page.waitForEvent("download");
    await press(page, "Download flight recording");
    JSON.parse((await readFile(await (await download).path(), "utf8")).split("\n")[0] ?? "");

    await nodes.kill(3);
    for (let i = 0; i < 20; i++) await nodes.send("PUT", `kv/carts/${i}`, "bread");
    await page.locator("tr", { hasText: /^n3/ }).locator(".state small").first().waitFor();
    await go(page, "Replication");
    await page.locator(".lag").first().waitFor();
    await see(page, "search");

    await page.emulateMedia({ colorScheme: "dark" });
    await page.setViewportSize(PHONE.viewport);
    assert.equal(await page.evaluate(() => getComputedStyle(document.body).backgroundColor), "rgb(16, 19, 25)");
    await tour(page, "phone");
    await page.getByRole("link", { name: "carts" }).click();
    await page.getByRole("link", { name: "17" }).click();
    await see(page, "bread");
    await see(page.locator("tr", { hasText: /^n3/ }), "unreachable");
    assert.doesNotMatch(await page.getByText("The key's hash puts it").innerText(), /hint/);
    await keep(page, "phone-key");

    await page.emulateMedia({ colorScheme: "light" });
    await page.setViewportSize({ width: 1280, height: 800 });
    await keep(page, "killed-key");
    await go(page, "Now");
    await see(page.locator("tr", { hasText: /^n3/ }), /^.?Down$/);
    await see(page.locator(".finding"), /n3/);
    await tour(page, "killed");

    // Three nodes cannot lose one, so the test supplies the plan.
    const warnings = ["The node's warning."];
    const moves = { copies: 0, bytes: 0, share: 0 };
    await page.route(/cluster\/plan/, (route) => route.fulfill({ json: { moves, nodes: [], warnings } }));
    await go(page, "Ring");
    await page.locator("[name=kind]").selectOption("lost");
    await page.locator("[name=node]").selectOption("n3");
    await press(page, "Show the plan");
    await see(page, "Nothing has changed yet");
    assert.deepEqual(await page.locator("dialog .warning").allInnerTexts(), warnings);
    await press(page, "Go back");

    nodes.start(3);
    await go(page, "Now");
    await see(page, "All is well");
  }));

test("every view works while a node hangs, and a change that waits for it can be cancelled", () =>
  visit(browser, url, { colorScheme: "dark", refusals: /400.*cluster\/plan/ }, async (page) => {
    nodes.start(4);
    await see(page, "Not in the ring");
    nodes.signal(3, "SIGSTOP");
    await see(page.locator(".finding"), /n3/);
    await see(page, "3 of 4 nodes up");
    await tour(page, "hanging");

    await go(page, "Ring");
    await page.locator("[name=kind]").selectOption("remove");
    await page.locator("[name=node]").selectOption("n2");
    await press(page, "Show the plan");
    await see(page.getByRole("alert"), /.+Request ID\s*\w+/s);

    await page.locator("[name=kind]").selectOption("add");
    await page.locator("[name=spare]").selectOption("n4");
    await press(page, "Show the plan");
    await see(page, "Nothing has changed yet");
    await keep(page, "change-plan");
    await press(page, "Go back");
    assert.deepEqual(await changes(), []);

    await press(page, "Show the plan");
    await press(page, "Start the change");
    await see(page, /Change \d+ is/);
    await see(page, "Waits for");
    await keep(page, "change-running");
    await press(page, "Cancel the change…");
    await page.getByRole("dialog").getByRole("button", { name: "Cancel the change" }).click();
    await eventually(async () => (await changes())[0].state === "cancelled");
    nodes.signal(3, "SIGCONT");
    await see(page, /Change \d+ was cancelled/);
  }));

test("the page says when its own node hangs, and recovers", () =>
  visit(browser, url, {}, async (page) => {
    await see(page, "4 of 4 nodes up");
    nodes.signal(1, "SIGSTOP");
    await see(page.getByRole("alert"), "n1, which serves this page, does not answer");
    await see(page, "The figures below are old");
    assert.equal(await page.getByRole("link", { name: "Open n2" }).getAttribute("href"), "//127.0.0.1:21102/");
    await keep(page, "own-node-hangs");
    nodes.signal(1, "SIGCONT");
    await see(page, "Live from n1");
    assert.equal(await page.locator(".old").count(), 0);
  }));
