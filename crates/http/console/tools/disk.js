// Serves page/ from the disk, with the headers that a node sends.

import { readFileSync } from "node:fs";

export const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob: data:; connect-src 'self'; " +
  "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/** @type {Record<string, string>} */
const TYPES = { html: "text/html", css: "text/css", js: "text/javascript", svg: "image/svg+xml" };

/**
 * The response for a path of the console, or nothing for other paths.
 * @param {string} path
 */
export function fromDisk(path) {
  const name = path === "/" ? "index.html" : path.match(/^\/console\/((?:vendor\/)?[\w-]+\.\w+)$/)?.[1];
  if (!name) return undefined;
  const headers = {
    "content-type": `${TYPES[name.split(".")[1] ?? ""]}; charset=utf-8`,
    "content-security-policy": POLICY,
  };
  try {
    return { status: 200, headers, body: readFileSync(new URL(`../page/${name}`, import.meta.url)) };
  } catch {
    return { status: 404, headers, body: Buffer.alloc(0) };
  }
}
