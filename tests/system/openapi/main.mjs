// Runs two client generators and Schemathesis on the description that a node serves.
// TIDINGS_BINARY is the daemon's path. SEED replaces Schemathesis's seed.
// needs: long
import assert from "node:assert/strict";
import { once } from "node:events";
import { copyFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { connectClient } from "../../clients/lib/clients.mjs";
import { API_KEY, atExit, createTempDir, spawnChild, startNode } from "../../clients/lib/node.mjs";

const SCHEMATHESIS_CHECKS = [
  "not_a_server_error",
  "status_code_conformance",
  "content_type_conformance",
  "response_headers_conformance",
  "response_schema_conformance",
  "unsupported_method",
  "allow_header_conformance",
  // Not `negative_data_rejection`: a null field counts as absent, and a batch reports errors per item.
  // Not `positive_data_acceptance`: valid namespaces, symbols and offsets depend on the node.
];

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const python = path("../../../.tools/openapi/bin/python");
const cwd = createTempDir("openapi-");

/** @type {(program: string, ...args: string[]) => Promise<void>} */
async function run(program, ...args) {
  const env = { PATH: `${path("../../node_modules/.bin")}:${process.env.PATH}`, PYTHONPATH: cwd };
  const [code] = await once(spawnChild(program, args, { cwd, env, stdio: "inherit" }), "close");
  assert.equal(code, 0, `${program} ${args.join(" ")}`);
}

const node = await startNode(atExit, 'namespaces = [{ name = "/" }, { name = "/linked", linked = true }]');
writeFileSync(join(cwd, "api.json"), await (await node.request("GET", "/api/openapi.json")).text());
const socket = await connectClient(node, await node.session("alice"));
socket.on("question", (data, reply) => reply(data));

await run("openapi-typescript", "api.json", "--output", "api.d.ts");
copyFileSync(path("bodies.ts"), join(cwd, "bodies.ts"));
await run("tsc", "--strict", "--noEmit", "--lib", "es2022", "bodies.ts");

// Without the override, the generator warns that it omits the streaming route.
const config = { post_hooks: [], content_type_overrides: { "application/x-ndjson": "application/json" } };
writeFileSync(join(cwd, "config.json"), JSON.stringify(config));
await run(
  python, "-m", "openapi_python_client", "generate", "--fail-on-warning",
  "--path=api.json", "--config=config.json", "--meta=none", "--output-path=generated",
);
await run(python, path("calls.py"), node.privateUrl, API_KEY);
// A client that does not answer would make each emit with `ack` wait for its timeout.
socket.close();

await run(
  python, path("../../../.tools/openapi/bin/schemathesis"), "run", "api.json", `--url=${node.privateUrl}`,
  `--header=Authorization: Bearer ${API_KEY}`, `--header=Origin: ${node.privateUrl}`,
  `--seed=${process.env.SEED ?? 1}`, "--max-examples=100", `--checks=${SCHEMATHESIS_CHECKS}`,
  "--suppress-health-check=all", "--request-timeout=90", "--max-redirects=0",
  // Invalid keys would lock the address out.
  "--generation-with-security-parameters=false",
  // Schemathesis cannot write NDJSON. tests/scenarios/http-api/openapi.test.mjs covers this route.
  "--exclude-path=/api/v1/emit/stream",
);
await node.stop();
assert.doesNotMatch(node.log, /panicked/);
