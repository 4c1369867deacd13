// Serves page/ from the disk and forwards the API to a node without a certificate, so that a change needs no build.
// Usage: npm run serve NODE_URL PORT

import { createServer, request } from "node:http";
import { fromDisk } from "./disk.js";

const [node, port] = process.argv.slice(2);
if (!node || !port) {
  console.error("Usage: npm run serve NODE_URL PORT");
  process.exit(2);
}

createServer((incoming, response) => {
  const { method, headers, url: path = "/" } = incoming;
  const file = fromDisk(path);
  if (file) return response.writeHead(file.status, file.headers).end(file.body);
  // The headers stay as they are, so the node still refuses other origins and foreign host names.
  const outgoing = request(node, { method, headers, path }, (answer) => {
    answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
  });
  return incoming.pipe(outgoing.on("error", () => response.destroy()));
}).listen(Number(port), "127.0.0.1", () => console.log(`http://127.0.0.1:${port}/`));
