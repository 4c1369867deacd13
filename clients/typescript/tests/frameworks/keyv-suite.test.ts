/** Keyv's own tests of storage adapters. The published suite is for Keyv 5. */

import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import { KeyvStore } from "annulus/keyv";
import Keyv from "keyv";
import * as vitest from "vitest";
import { client } from "./support.js";

const store = () => new KeyvStore(client);

vitest.describe("interface, values and namespaces", () => keyvTestSuite(vitest, Keyv, store));
vitest.describe("iterator", () => keyvIteratorTests(vitest, Keyv, store));
