// The packages as their users have them: installed from the files that `npm pack` makes.
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

export const folder = process.env.TIDINGS_PACKAGES ?? new URL("../../../target/npm/", import.meta.url).pathname;

export const installed = (name = "socket.io", entry = "index") => {
  const { resolve } = createRequire(`${folder}/package.json`);
  // What `import … from "@tidings/…"` finds.
  const module = resolve(`@tidings/${name}/package.json`).replace("package.json", `${entry}.mjs`);
  return import(pathToFileURL(module).href);
};
