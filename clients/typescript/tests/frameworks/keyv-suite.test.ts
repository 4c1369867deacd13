/** Keyv's own tests of storage adapters, with Keyv 5 and 6. */

import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import { KeyvStore } from "annulus/keyv";
import Keyv6 from "keyv";
import Keyv5 from "keyv5";
import * as vitest from "vitest";
import { client } from "./support.js";

const store = () => new KeyvStore(client);

/** The suite was written for Keyv 5. Keyv 6 answers this with a result for each key, which `keyv.test.ts` checks. */
const ONLY_KEYV_5 = ".deleteMany([keys]) with nonexistent keys resolves to false";
const it = (name: string, run: vitest.TestFunction) => (name === ONLY_KEYV_5 ? vitest.it.fails : vitest.it)(name, run);

vitest.describe.each([
  [5, Keyv5 as unknown as typeof Keyv6, vitest],
  [6, Keyv6, { ...vitest, it } as typeof vitest],
])("Keyv %i", (_, Keyv, runner) => {
  vitest.describe("interface, values and namespaces", () => keyvTestSuite(runner, Keyv, store));
  vitest.describe("iterator", () => keyvIteratorTests(runner, Keyv, store));
});
