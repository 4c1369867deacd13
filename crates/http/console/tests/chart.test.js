// The graphs of the view "Now", with a load that the test chooses.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { keep, launch, see, visit } from "./browser.js";
import { eventually, Nodes } from "./nodes.js";

const nodes = new Nodes({ base: 21330, size: 1 });
const browser = await launch();

before(() => nodes.up());
after(() => Promise.all([browser.close(), nodes.down()]));

test("a graph has a round scale, and a gap where a figure is missing", () =>
  visit(browser, nodes.url(), {}, async (page) => {
    const latencies = [12, 20, null, 35, 18];
    await page.route(/v1\/overview/, async (route) => {
      const p99_ms = latencies.length ? latencies.shift() : 18;
      const load = { requests_per_second: 1500, errors_per_second: 0, p50_ms: 3, p99_ms };
      await route.fulfill({ json: { ...(await (await nodes.send("GET", "overview")).json()), load } });
    });
    await page.route(/v1\/history/, (route) => route.fulfill({ json: { missing: [], samples: [] } }));
    await page.reload();
    const graph = page.getByRole("img", { name: "Graph: Latency" });
    const strokes = async () => (await graph.locator("path").first().getAttribute("d"))?.replace(/[^ML]/g, "");
    await eventually(async () => /^ML?ML+$/.test((await strokes()) ?? ""));
    assert.deepEqual(await graph.locator("text").allTextContents(), ["0", "20", "40", "now", "30 s", "60 s"]);
    await see(page.getByRole("img", { name: "Graph: Requests" }), "2K");
    await keep(page, "graphs");
  }));
