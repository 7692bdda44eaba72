// `@tidings/emitter/api` in each runtime, installed from its tarball outside the checkout.
// needs: nodes=2
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { copyFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { newHost, PORTS, untilListening } from "../../clients/lib/addresses.mjs";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, createTempDir, spawnChild, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { pathOf } from "./backends.mjs";
import { CLOSED_URL, CONFIG, loseResponse, newRoom, note, pass, run, startBalancer, startProxy, storedNotes } from "./support.mjs";

const node = await startNode(atExit, CONFIG);
const cwd = createTempDir("application-");
const env = { PATH: `${pathOf("../../node_modules/.bin")}:${process.env.PATH}`, HOME: cwd, TMPDIR: cwd, DO_NOT_TRACK: "1" };
const runHere = async (program, args, input) => (await run(program, args, { cwd, env: { ...env, INPUT: JSON.stringify(input) } })).stdout;
const workerHost = newHost();

const IMPORTS = 'import * as library from "@tidings/emitter/api"; import use from "./portable.cjs";';
const PRINT = "use(library, JSON.parse(process.env.INPUT)).then((result) => void process.stdout.write(JSON.stringify(result)))";
const FILES = {
  "package.json": "{}",
  "main.mjs": IMPORTS + PRINT,
  "api.test.js": `const library = require("@tidings/emitter/api"), use = require("./portable.cjs"); test("Api", () => ${PRINT}, 50_000);`,
  "worker.mjs": `${IMPORTS}
    const shared = new library.Api(${JSON.stringify({ url: node.privateUrl, key: API_KEY })});
    export default {
      async fetch(request) {
        const input = await request.json();
        // Without waitUntil, the end of the request cancels this stream's timers and fetches.
        if (input.dropped) return Response.json(await shared.startStream(input.dropped, ["a"]));
        if (input.awaited) return Response.json(await (await shared.startStream(input.awaited, ["a"])).ended);
        return Response.json(await (input.event ? shared.emit(input) : use(library, input)));
      },
    };`,
  // Without Node.js compatibility, and with access to loopback only.
  "worker.capnp": `using Workerd = import "/workerd/workerd.capnp";
    const config :Workerd.Config = (
      services = [
        (name = "main", worker = (modules = [(name = "main", esModule = embed "worker.js")], compatibilityDate = "2024-01-01")),
        (name = "internet", network = (allow = ["127.0.0.0/8"]))],
      sockets = [(name = "http", address = "${workerHost}:${PORTS.public}", http = (), service = "main")]);`,
};
for (const [name, content] of Object.entries(FILES)) writeFileSync(join(cwd, name), content);
copyFileSync(pathOf("portable.cjs"), join(cwd, "portable.cjs"));
await runHere("npm", ["install", "--offline", "--no-update-notifier", join(folder, readdirSync(folder).find((name) => name.startsWith("tidings-emitter-")))]);

const bundle = (entry, output) => runHere("esbuild", [entry, "--bundle", "--minify", "--platform=neutral", `--outfile=${output}`]);
await bundle("worker.mjs", "worker.js");
spawnChild((await import("workerd")).default.default, ["serve", "worker.capnp"], { cwd, env, stdio: "inherit" });
await untilListening(workerHost, PORTS.public);
const callWorker = async (input) => (await fetch(`http://${workerHost}:${PORTS.public}`, { method: "POST", body: JSON.stringify(input) })).text();

const RUNTIMES = {
  "Node.js": (input) => runHere("node", ["main.mjs"], input),
  Bun: (input) => runHere("bun", ["--no-install", "main.mjs"], input),
  "an esbuild bundle": (input) => bundle("main.mjs", "bundle.mjs").then(() => runHere("node", ["bundle.mjs"], input)),
  Jest: (input) => runHere("jest", ["--runInBand"], input),
  workerd: callWorker,
};

for (const [name, use] of Object.entries(RUNTIMES)) {
  check(`Api and verifyHook work in ${name}`, async (defer) => {
    const [time, body, secret] = [Math.floor(Date.now() / 1000), '{"events":[{"id":"é"}]}', "what both sides know"];
    const hook = { body, secret, signature: `t=${time},v1=${createHmac("sha256", secret).update(`${time}.${body}`).digest("hex")}` };
    const lossy = await startProxy(defer, node, pass, loseResponse);
    // workerd resends a DELETE by itself, as docs/emitter-api.md says.
    const flaky = await startProxy(defer, node, pass, name === "workerd" ? pass : loseResponse, pass);
    const poolSize = 6;
    const balancer = await startBalancer(defer, node, poolSize, () => [202, { sockets: 0, unreachable: ["b", "c"] }]);
    const addresses = { urls: [CLOSED_URL, node.privateUrl], lossyUrl: lossy.url, flakyUrl: flaky.url, balancerUrl: balancer.url };
    const output = await use({ ...addresses, poolSize, key: API_KEY, room: newRoom(), hook });
    assert.deepEqual(JSON.parse(output), {
      streamed: ["finished", [0, ["é"]]],
      joined: { sockets: 0 },
      kept: true,
      stored: ["é"],
      rejected: [true, "invalid_params", false],
      lost: [true, "no_response", true],
      loggedOut: {},
      events: [{ id: "é" }],
    });
    assert.equal(lossy.bodies.length, 2, "the runtime's fetch must not resend an emit with ack");
  });
}

// `patchFetch` of Next.js 14.2, reduced to its rules for a route without settings. Source: `createPatchedFetcher` in
// packages/next/src/server/lib/patch-fetch.ts. It caches each response with status 200, whatever the method, unless the
// request has `cache: "no-store"` or `next: { revalidate: 0 }`. In a static rendering, either throws a
// `DynamicServerError`, which Next.js recognizes by its `digest`.
const NEXT_PROGRAM = `import { Api } from "@tidings/emitter/api";
  const [original, cache] = [fetch, new Map()];
  let isStatic = false;
  globalThis.fetch = async (url, init) => {
    const isUncached = init.cache === "no-store" || init.next?.revalidate === 0;
    if (isUncached && isStatic) throw Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" });
    const key = JSON.stringify([url, init.method, init.body]);
    const response = cache.get(key) ?? (await original(url, init));
    if (!isUncached && response.status === 200) cache.set(key, response);
    return response.clone();
  };
  const api = new Api(JSON.parse(process.env.INPUT));
  for (const method of ["presence", "presence", "logOutUser", "logOutUser"]) await api[method]("a");
  isStatic = true;
  console.log(await api.presence("a").catch((error) => error.digest));`;

check("Next.js caches no response, and learns that a page is dynamic", async (defer) => {
  const { url, bodies } = await startProxy(defer, node, pass, pass, () => [200, { warning: "sessions stay valid" }]);
  const output = await runHere("node", ["--input-type=module", "--eval", NEXT_PROGRAM], { url, key: API_KEY });
  assert.deepEqual([bodies.length, output], [4, "DYNAMIC_SERVER_USAGE\n"]);
});

check("overlapping requests in workerd share one Api", async () => {
  const room = newRoom();
  await Promise.all(Array.from({ length: 30 }, (_, data) => callWorker(note(room, data))));
  await callWorker(note(room, 30));
  assert.equal(new Set(await storedNotes(node, room)).size, 31);
});

check("a stream that workerd cancels does not block the next", async () => {
  await callWorker({ dropped: newRoom() });
  assert.equal(await callWorker({ awaited: newRoom() }), '"finished"');
});

await runChecks();
