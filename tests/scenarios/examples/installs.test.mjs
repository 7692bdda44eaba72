// In a fresh checkout, an example starts and the packages install as their pages say, with npm 11 and 12.
// npm 12 runs no scripts of dependencies, unless they are approved. This test uses the registry.
// needs: long, nodes=3
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { createTempDir, spawnChild } from "../../clients/lib/node.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const TIMEOUT_MS = 600_000;

/** Returns a copy of the committed files, and the environment that selects an npm. */
function checkOut(npm) {
  const cwd = createTempDir("checkout-");
  execFileSync("sh", ["-c", 'git ls-files -z packaging docs/examples | tar c --null -T - | tar x -C "$0"', cwd], { cwd: ROOT });
  mkdirSync(join(cwd, "bin"));
  if (npm) symlinkSync(npm, join(cwd, "bin/npm"));
  // `launch` has cleared Node's extra certificates, which a registry's proxy may need.
  const NODE_USE_SYSTEM_CA = "1";
  return { cwd, env: { ...process.env, NODE_USE_SYSTEM_CA, PATH: `${cwd}/bin:${process.env.PATH}`, PORT: "0" } };
}

for (const [name, npm] of [["the npm of Node.js"], ["npm 12", join(ROOT, "tests/node_modules/npm-12/bin/npm-cli.js")]]) {
  check(`an example starts with ${name}`, async (defer) => {
    const child = spawnChild("sh", ["docs/examples/run", "chat"], { ...checkOut(npm), killSignal: "SIGTERM" });
    defer(() => child.kill());
    let log = "";
    for (const output of [child.stdout, child.stderr]) output.on("data", (chunk) => (log += chunk));
    await until(() => `its URL follows ${log}`, () => /^Open http/m.test(log) || assert.equal(child.exitCode, null, log), TIMEOUT_MS);
  });

  check(`the packages install with ${name}`, () => {
    const options = checkOut(npm);
    writeFileSync(join(options.cwd, "package.json"), "{}");
    for (const folder of ["client", "emitter", "socket.io"]) {
      const [, commands] = readFileSync(join(ROOT, "packaging", folder, "README.md"), "utf8").match(/^```sh\n([^]*?)```/m);
      execFileSync("sh", ["-ec", `${commands} node --eval 'require("@tidings/${folder}")'`], options);
    }
  });
}

await runChecks({ isSerial: true, deadlineMs: TIMEOUT_MS });
