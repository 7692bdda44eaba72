// Applies the override of docs/moving.md to projects with a lock file, with the real npm and pnpm and
// a local registry of stubs. pages.rs saves the page's blocks in the working directory.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import { createServer } from "node:http";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { folder } from "./installed.mjs";

const FRAMEWORK = "@nestjs/platform-socket.io";
const modules = fileURLToPath(new URL("../../node_modules", import.meta.url));
const read = (file) => fs.readFileSync(file, "utf8");
const readManifest = (dir) => JSON.parse(read(`${dir}/package.json`));
const writeManifest = (dir, manifest) => fs.writeFileSync(`${dir}/package.json`, JSON.stringify(manifest));

/** Response bodies of the registry, by path. */
const responses = new Map();
const registry = createServer((request, response) => {
  const body = responses.get(decodeURIComponent(request.url));
  response.writeHead(body ? 200 : 404, { "cache-control": "no-store" }).end(body);
}).listen(0, "127.0.0.1");
await once(registry, "listening");
const registryUrl = `http://127.0.0.1:${registry.address().port}`;

/** The tests' own programs include npm 12. Projects whose name says so use the npm of Node.js instead. */
const BUNDLED = "bundled";

function run(cwd, script) {
  const paths = [`${modules}/.bin`, process.env.PATH];
  if (cwd.startsWith(BUNDLED)) paths.reverse();
  // Excludes the machine's own registry settings and caches.
  const env = { PATH: paths.join(":"), HOME: process.cwd(), CI: "true" };
  return promisify(execFile)("bash", ["--norc", "-ec", script], { cwd, env });
}

/** Returns the tarball of a package that re-exports the module `target`, if there is one. */
async function pack(manifest, target) {
  const dir = fs.mkdtempSync("stub-");
  fs.mkdirSync(`${dir}/package`);
  writeManifest(`${dir}/package`, manifest);
  if (target) fs.writeFileSync(`${dir}/package/index.js`, `module.exports = require(${JSON.stringify(target)});`);
  await run(dir, "tar czf package.tgz package");
  return fs.readFileSync(`${dir}/package.tgz`);
}

async function publish(manifest, target) {
  const { name, version } = manifest;
  const tarball = await pack(manifest, target);
  const path = `/${name}/-/${name.split("/").pop()}-${version}.tgz`;
  const integrity = `sha512-${createHash("sha512").update(tarball).digest("base64")}`;
  const { versions = {}, time = {} } = JSON.parse(responses.get(`/${name}`) ?? "{}");
  versions[version] = { ...manifest, dist: { tarball: registryUrl + path, integrity } };
  time[version] = "2020-01-01T00:00:00.000Z";
  responses.set(path, tarball);
  responses.set(`/${name}`, JSON.stringify({ name, versions, time, "dist-tags": { latest: version } }));
}

async function publishDependencies(version) {
  // Like NestJS, the framework pins an older Socket.IO than the application has.
  await publish({ name: FRAMEWORK, version, dependencies: { "socket.io": "4.8.1" } });
  await publish({ name: "unrelated", version });
}

async function createProject(manager, prefix = manager) {
  const dir = fs.mkdtempSync(`${prefix}-`);
  writeManifest(dir, { dependencies: { [FRAMEWORK]: "^1.0.0", "socket.io": "^4.8.4", unrelated: "^1.0.0" } });
  fs.writeFileSync(`${dir}/.npmrc`, `registry=${registryUrl}\naudit=false\n`);
  await run(dir, `${manager} install`);
  await assert.rejects(run(dir, read("check.sh")), { code: 1, stdout: /^FAILED/ });

  const installed = `${folder}/node_modules/@tidings/socket.io`;
  const { name, version, dependencies } = readManifest(installed);
  const manifest = { name, version, dependencies: { "socket.io-stock": dependencies["socket.io-stock"] } };
  fs.writeFileSync(`${dir}/tidings-socket.io-${version}.tgz`, await pack(manifest, installed));
  return dir;
}

async function assertOverrideHolds(dir, steps, cleanInstall) {
  for (const script of [steps, `rm -r node_modules; ${cleanInstall}`]) {
    await run(dir, script);
    assert.match((await run(dir, read("check.sh"))).stdout, /^OK/);
    for (const name of [FRAMEWORK, "unrelated"]) {
      assert.equal(readManifest(`${dir}/node_modules/${name}`).version, "1.0.0", `${name} keeps its locked version`);
    }
  }
}

for (const version of ["4.8.1", "4.8.4"]) await publish({ name: "socket.io", version }, `${modules}/socket.io`);
await publishDependencies("1.0.0");
const npmProjects = [await createProject("npm"), await createProject("npm", BUNDLED)];
const pnpmProject = await createProject("pnpm");
await publishDependencies("1.1.0");

const override = JSON.parse(`{${read("npm-override.json")}}`);
for (const project of npmProjects) {
  const dependencies = { ...readManifest(project).dependencies, ...override.dependencies };
  writeManifest(project, { ...override, dependencies });
  await assertOverrideHolds(project, read("npm-install.sh"), "npm ci");
}

fs.copyFileSync("pnpm-override.yaml", `${pnpmProject}/pnpm-workspace.yaml`);
await assertOverrideHolds(pnpmProject, read("pnpm-install.sh"), "pnpm install --frozen-lockfile");
registry.close();
