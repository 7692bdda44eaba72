// Lets a node see any number of cores. The program must be linked dynamically, and have no CPU quota.
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { createTempDir } from "./node.mjs";

/** Enough for the most control threads that a node has. */
export const LARGE_MACHINE_CORES = 16;

/** Returns whether a model's seed gives its nodes a large machine, and each of them 1 to 16 shards. */
export const hasLargeMachines = (seed) => seed % 3 === 2;

/** Builds a library for `LD_PRELOAD`, and returns its path. */
export function buildCoresLibrary(count, dir = createTempDir("cores-")) {
  const [source, library] = [fileURLToPath(new URL("cores.c", import.meta.url)), join(dir, `cores-${count}.so`)];
  execFileSync("cc", ["-shared", "-fPIC", `-DCORE_COUNT=${count}`, "-o", library, source]);
  return library;
}
