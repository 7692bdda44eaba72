// Programs and libraries that `tests/run --setup` provides.
import { existsSync } from "node:fs";
import { fileURLToPath } from "node:url";

/** Returns the absolute path of a file in `.tools`. Throws if it is missing. */
export function findTool(name) {
  const path = fileURLToPath(new URL(`../../../.tools/${name}`, import.meta.url));
  if (!existsSync(path)) throw new Error(`no .tools/${name}: run \`tests/run --setup\` first`);
  return path;
}
