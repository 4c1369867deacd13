// Opens the console in Chromium. A test fails if its page logs an error, violates the policy, or asks another host.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";
import { fromDisk } from "../tools/disk.js";
import { PATIENCE } from "./nodes.js";

/** @typedef {import("playwright-core").Page} Page */

export const PHONE = { viewport: { width: 375, height: 740 } };
export const VIEWS = ["Now", "Events", "Ring", "Replication", "Data"];

export function launch() {
  const candidates = (process.env.PATH ?? "")
    .split(delimiter)
    .flatMap((dir) => ["chromium", "chromium-browser", "google-chrome"].map((name) => join(dir, name)));
  const executablePath = process.env.CHROMIUM || candidates.find(existsSync);
  assert(executablePath, "Install Chromium, or set CHROMIUM to its path");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/**
 * Runs `steps` on a new page.
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {import("playwright-core").BrowserContextOptions & {refusals?: RegExp}} options Chromium logs each failed
 *   request as an error, also the 404 of a missing key. `refusals` matches the status and URL of the expected ones.
 * @param {(page: Page) => Promise<void>} steps
 */
export async function visit(browser, url, { refusals, ...options }, steps) {
  const { origin } = new URL(url);
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...options });
  context.setDefaultTimeout(PATIENCE);
  if (process.env.CONSOLE_FROM_DISK) {
    await context.route(
      (url) => url.origin === origin && !!fromDisk(url.pathname),
      (route) => route.fulfill(fromDisk(new URL(route.request().url()).pathname)),
    );
  }
  const page = await context.newPage();
  /** @type {string[]} */
  const problems = [];
  // Violations of the policy are errors in the log, too.
  page.on("console", (message) => {
    const text = `${message.text()} ${message.location().url}`;
    const expected = text.startsWith("Failed to load resource") && refusals?.test(text);
    if (message.type() === "error" && !expected) problems.push(text);
  });
  page.on("pageerror", (error) => problems.push(String(error.stack)));
  page.on("dialog", (dialog) => {
    problems.push(`A script opened a dialog: ${dialog.message()}`);
    dialog.dismiss();
  });
  page.on("request", (request) => {
    const target = new URL(request.url());
    if (target.protocol !== "data:" && target.origin !== origin) problems.push(`A request went to ${target}`);
  });
  try {
    await page.goto(url);
    await steps(page);
    assert.deepEqual(problems, []);
  } catch (error) {
    console.error(problems);
    await screenshot(page, `failed-${Date.now()}`);
    throw error;
  } finally {
    await context.close();
  }
}

/** Waits until the text is visible. @param {Page | import("playwright-core").Locator} within @param {string | RegExp} text */
export const see = (within, text) => within.getByText(text).filter({ visible: true }).first().waitFor();

/** @param {Page} page @param {string | RegExp} name */
export const press = (page, name) => page.getByRole("button", { name }).first().click();

/** Follows a link of the navigation, and waits until the view has loaded. @param {Page} page @param {string} view */
export async function go(page, view) {
  await page.locator("nav").getByRole("link", { name: view }).click();
  await page.locator("nav [aria-current=page]", { hasText: view }).waitFor();
  await page.waitForFunction(() => !document.body.textContent?.includes("Loading…"));
}

/** @param {Page} page @param {string} name */
function screenshot(page, name, fullPage = true) {
  return page.screenshot({ path: fileURLToPath(new URL(`../screenshots/${name}.png`, import.meta.url)), fullPage });
}

/** Keeps a screenshot, and checks that the page is no wider than the window. @param {Page} page @param {string} name */
export async function keep(page, name) {
  const { overflow, height } = await page.evaluate(() => {
    const { scrollWidth, clientWidth, scrollHeight } = document.documentElement;
    return { overflow: scrollWidth - clientWidth, height: document.querySelector("dialog") ? Infinity : scrollHeight };
  });
  await screenshot(page, name, height < 2500);
  assert.equal(overflow, 0, `${name} is wider than the window`);
}

/** Visits each view, and keeps a screenshot of it. @param {Page} page @param {string} name */
export async function tour(page, name) {
  for (const view of VIEWS) {
    await go(page, view);
    await keep(page, `${name}-${view.toLowerCase()}`);
  }
}
