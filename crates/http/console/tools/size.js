// Checks what the binary embeds: the kinds of files, their size, and that index.html preloads each module.

import { readdirSync, readFileSync, statSync } from "node:fs";

const MAX_BYTES = 150_000;

const page = new URL("../page/", import.meta.url);
const index = readFileSync(new URL("index.html", page), "utf8");
const problems = [];
let total = 0;
for (const path of readdirSync(page, { recursive: true, encoding: "utf8" })) {
  const file = statSync(new URL(path, page));
  if (file.isDirectory()) continue;
  total += file.size;
  if (!/\.(html|css|js|svg)$/.test(path)) problems.push(`The node cannot serve this kind of file: ${path}`);
  if (path.endsWith(".js") && !index.includes(`"console/${path}"`)) {
    problems.push(`index.html does not preload ${path}`);
  }
}
if (total > MAX_BYTES) problems.push("The page is too large.");

console.log(`page/ has ${total} of at most ${MAX_BYTES} bytes.`);
for (const problem of problems) console.error(problem);
process.exitCode = problems.length ? 1 : 0;
