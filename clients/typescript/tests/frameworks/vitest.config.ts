/** All files share one cluster, and run one after the other, because some kill a node. */

import { defineConfig } from "vitest/config";

export default defineConfig({
  test: {
    globalSetup: "./cluster.ts",
    fileParallelism: false,
    isolate: false,
    restoreMocks: true,
    testTimeout: 60_000,
    hookTimeout: 60_000,
    // Node.js loads the built client itself, as in a program.
    server: { deps: { external: [/typescript\/dist\//] } },
  },
});
