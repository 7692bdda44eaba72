// Compiles the npm package in whose folder it is run. What that takes is installed first, unless it is there as
// pinned: so a fresh checkout can be packed, or installed from, as it is.
import { spawnSync } from "node:child_process";
import { existsSync, statSync, writeFileSync } from "node:fs";

const run = (command) => {
  // Standard output is for what npm itself says, such as the name of a packed file.
  const { status } = spawnSync(command, { shell: true, stdio: ["ignore", 2, 2] });
  if (status !== 0) process.exit(status ?? 1);
};

const compiler = "node_modules/typescript/bin/tsc";
const changed = (file) => statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0;
if (!existsSync(compiler) || changed("node_modules/.package-lock.json") < changed("package-lock.json")) {
  // Also where the application leaves out dependencies for development.
  run("npm ci --include=dev --ignore-scripts --global=false --no-audit --no-fund --loglevel=error");
}
run(`node ${compiler}`);
if (existsSync("tsconfig.cjs.json")) {
  run(`node ${compiler} --project tsconfig.cjs.json`);
  // Overrides the package's own type for this folder.
  writeFileSync("dist/cjs/package.json", '{ "type": "commonjs", "sideEffects": false }\n');
}
