// Moves of buckets in a cluster with two regions. The tests share the cluster, and each leaves it without a change.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { keep, launch, PHONE, press, see, visit } from "./browser.js";
import { eventually, Nodes } from "./nodes.js";

/** @typedef {import("./browser.js").Page} Page */

const nodes = new Nodes({ base: 21410, size: 4, regions: ["eu", "eu", "eu", "us"] });
const browser = await launch();
const refusals = /40[049].*v1\/(buckets\/|cluster\/plan)/;
const at = (/** @type {string} */ bucket) => `${nodes.url()}/#/data/${bucket}`;
const get = async (/** @type {string} */ path) => (await nodes.send("GET", path)).json();
// A bucket names only a change that moves its copies. A new `home` moves none.
const settled = () => eventually(async () => (await get("cluster/changes")).changes[0].state === "settled");
/** @param {Page} page @param {string} name @param {number} n */
const enter = (page, name, n) => page.getByRole("spinbutton", { name, exact: true }).fill(String(n));
/** @param {Page} page @param {string} text */
const hasCopies = (page, text) => page.locator(`dt:text-is("Copies") + dd:text-is("${text}")`).waitFor();

before(async () => {
  await nodes.up();
  for (const bucket of ["carts", "notes"]) {
    for (let i = 0; i < 20; i++) await nodes.send("PUT", `kv/${bucket}/k${i}`, "bread");
  }
});
after(() => Promise.all([browser.close(), nodes.down()]));

test("a bucket that was never declared moves to regions, and gives them up with its home", () =>
  visit(browser, at("carts"), { refusals }, async (page) => {
    const dialog = page.getByRole("dialog");
    await see(page, "This bucket is not declared");
    await page.getByLabel("Place").selectOption("regions");
    await press(page, "Show the plan");
    await see(page.getByRole("alert"), "name at least one region");
    await enter(page, "Copies in us", 2);
    await press(page, "Show the plan");
    await see(page.getByRole("alert"), /region us .* cannot have 2 copies/);
    await keep(page, "move-refused");

    await enter(page, "Copies in eu", 2);
    await enter(page, "Copies in us", 1);
    await press(page, "Show the plan");
    await press(page, "Start the move");
    await see(dialog.getByRole("alert"), "several regions must name it");
    await press(page, "Go back");
    await page.getByLabel("Writes wait for").selectOption("quorum");
    await press(page, "Show the plan");
    await see(dialog, "eu: 2, us: 1");
    await see(dialog, "Receives");
    await keep(page, "move-plan");
    await press(page, "Go back");
    assert.deepEqual((await get("cluster/changes")).changes, []);

    await press(page, "Show the plan");
    await press(page, "Start the move");
    await see(page, /Change \d+ has settled/);
    await hasCopies(page, "eu: 2, us: 1");
    assert.deepEqual((await get("buckets/carts")).regions, { eu: 2, us: 1 });
    await keep(page, "move-settled");

    await nodes.send("PATCH", "buckets/carts", '{"home":"us"}');
    await settled();
    await page.reload();
    await page.getByLabel("Place").selectOption("n");
    await enter(page, "Copies", 4);
    await press(page, "Show the plan");
    await see(page.getByRole("alert"), "4 is not from 1 to 3");
    await enter(page, "Copies", 2);
    await press(page, "Show the plan");
    await see(dialog, "gives up its home, us");
    await see(dialog, "Nothing has changed yet");
    await press(page, "Start the move");
    await hasCopies(page, "2");
    const { n, regions, home, change } = await get("buckets/carts");
    assert.deepEqual([n, regions, home, change], [2, undefined, undefined, undefined]);
    assert.equal((await get("kv/carts")).keys.length, 20);
  }));

test("a plan is refused after another change, and an empty bucket needs no move", () =>
  visit(browser, at("fresh"), { refusals }, async (page) => {
    await page.getByLabel("Place").selectOption("regions");
    await enter(page, "Copies in eu", 3);
    await press(page, "Show the plan");
    await see(page, "Nothing has changed yet");
    await nodes.send("PATCH", "buckets/carts", '{"n":3}');
    await settled();
    await press(page, "Start the move");
    await see(page.getByRole("dialog").getByRole("alert"), /epoch/);
    assert.equal((await fetch(`${nodes.url()}/v1/buckets/fresh`)).status, 404);
    await press(page, "Go back");

    await page.getByLabel("Place").selectOption("n");
    await enter(page, "Copies", 1);
    await press(page, "Show the plan");
    await press(page, "Start the move");
    await see(page, "No keys had to move");
    await hasCopies(page, "1");
  }));

test("a move that waits for a node survives a reload, and can be cancelled on a phone", () =>
  visit(browser, at("notes"), { ...PHONE, refusals }, async (page) => {
    await nodes.kill(4);
    await page.getByLabel("Place").selectOption("regions");
    await enter(page, "Copies in eu", 1);
    await enter(page, "Copies in us", 1);
    await page.getByLabel("Writes wait for").selectOption("local_quorum");
    await keep(page, "move-phone");
    await press(page, "Show the plan");
    await press(page, "Start the move");
    await see(page, /Change \d+ is copying/);
    await page.reload();
    await see(page, /eu: 1, us: 1 once change \d+ has settled/);
    await see(page, "it cannot be reached");
    await keep(page, "move-phone-waiting");
    await press(page, "Cancel the change…");
    await page.getByRole("dialog").getByRole("button", { name: "Cancel the change" }).click();
    await hasCopies(page, "3");
    nodes.start(4);
    await see(page, /Change \d+ was cancelled/);
    assert.equal((await get("buckets/notes")).regions, undefined);
  }));
