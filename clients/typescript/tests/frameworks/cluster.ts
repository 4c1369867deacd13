/** Starts the three nodes that all tests share. */

import type { TestProject } from "vitest/node";
import { localCluster } from "../local-cluster.js";

declare module "vitest" {
  interface ProvidedContext {
    folder: string;
  }
}

export const SHIFT = 30;

export default async function setup(project: TestProject): Promise<() => Promise<void>> {
  const { cluster, folder } = await localCluster(SHIFT);
  project.provide("folder", folder);
  await cluster("up", "3").catch(async (error) => {
    await cluster("wipe");
    throw error;
  });
  return () => cluster("wipe");
}
