// Builds the client as one file for a script tag, and one for an import map. Each begins with the licences of its contents.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { build } from "esbuild";

const FORMATS = { "dist/tidings-client.min.js": { format: "iife", globalName: "Tidings" }, "dist/tidings-client.min.mjs": { format: "esm" } };

function licenceNotice(folder) {
  const { name, version } = JSON.parse(readFileSync(`${folder}/package.json`, "utf8"));
  const file = readdirSync(folder).find((it) => /^licen[cs]e(-mit|\.md|\.txt)?$/i.test(it));
  if (!file) throw new Error(`${name} has no licence file`);
  return `${name} ${version}\n\n${readFileSync(`${folder}/${file}`, "utf8").trim()}`;
}

for (const [outfile, format] of Object.entries(FORMATS)) {
  const options = { entryPoints: ["src/index.ts"], bundle: true, minify: true, target: "es2025", metafile: true, write: false };
  const { metafile, outputFiles } = await build({ ...options, ...format, outfile });
  const folders = Object.keys(metafile.inputs).map((path) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? ".");
  const notices = [...new Set([".", ...folders])].map(licenceNotice);
  writeFileSync(outfile, `/*!\n${notices.join("\n\n\n")}\n*/\n${outputFiles[0].text}`);
}
