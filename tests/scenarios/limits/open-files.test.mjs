// At the limit on open files, storage, backends and health checks go on, whoever holds the files.
// A node with that many connections is as busy as eight others.
// needs: preload, nodes=8
import assert from "node:assert/strict";
import { once } from "node:events";
import { chmodSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { join } from "node:path";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf, subscribe } from "../../clients/lib/clients.mjs";
import { buildCoresLibrary } from "../../clients/lib/cores.mjs";
import { API_KEY, Node } from "../../clients/lib/node.mjs";

const FILE_LIMIT = 700;
const CONFIG = `auth.mode = "none"
listen.redis = "127.0.0.1:0"
listen.pubsub = "127.0.0.1:0"
channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }`;
const LD_PRELOAD = buildCoresLibrary(64);

async function startWithLimit(defer, limit, config = CONFIG, shards = "64") {
  const files = { limited: `#!/bin/sh\nexec prlimit --nofile=${limit} '${process.env.TIDINGS_BINARY}' "$@"\n` };
  const node = new Node(defer, config, { files, env: { LD_PRELOAD, TIDINGS_NODE__SHARDS: shards } });
  chmodSync((node.program = join(node.home, "limited")), 0o700);
  return (await node.start()).waitUntilReady();
}

/** Opens a connection and sends `request`. Returns whether the node has responded, and means to keep it. */
function hold(node, listener, request) {
  const [host, port] = node.addresses[listener].split(":");
  const socket = net.connect(port, host).on("error", () => {});
  node.defer(() => socket.destroy());
  socket.write(request);
  const isKept = once(socket, "data").then(([data]) => !/connection: close/i.test(data));
  return Promise.race([isKept, once(socket, "close").then(() => false)]).catch(() => false);
}

/** Makes a request on a new connection, and returns its status. */
async function statusOf(url, body) {
  const options = { agent: false, method: body ? "POST" : "GET", headers: { authorization: `Bearer ${API_KEY}` } };
  const [response] = await once(http.request(url, options).end(JSON.stringify(body)), "response");
  return response.resume().statusCode;
}

const HOLDERS = {
  "clients": async (node) => (await outcomeOf(createClient(node, {}))) === "connected",
  "idle proxies": (node) => hold(node, "public", "GET /health HTTP/1.1\r\nHost: node\r\n\r\n"),
  "Redis emitters": (node) => hold(node, "redis", `*2\r\n$4\r\nAUTH\r\n$${API_KEY.length}\r\n${API_KEY}\r\n`),
  "pub/sub clients": (node) => hold(node, "pubsub", `*2\r\n$4\r\nAUTH\r\n$${API_KEY.length}\r\n${API_KEY}\r\n`),
  "HTTP backends": (node) => hold(node, "private", "GET /health HTTP/1.1\r\nHost: node\r\n\r\n"),
};

for (const [name, open] of Object.entries(HOLDERS)) {
  check(`${name} hold the files`, async (defer) => {
    const node = await startWithLimit(defer, FILE_LIMIT);
    const member = await connectClient(node, {});
    await subscribe(member, "chat", { id: "a" });
    let count = 0;
    for (let attempt = 0; attempt < FILE_LIMIT; attempt++) count += await open(node);
    assert.ok(count > 200 && count < FILE_LIMIT, `${count} were admitted`);

    assert.notEqual(await outcomeOf(createClient(node, {})), "connected");
    // Ten megabytes, for which the history needs new files.
    const emit = { room: "chat:a", event: "note", data: "x".repeat(250_000) };
    for (let number = 0; number < 40; number++) assert.equal(await statusOf(`${node.privateUrl}/api/v1/emit`, emit), 202);
    await until("the member has all events", () => member.notes.length === 40);
    for (const url of [node.url, node.privateUrl]) assert.equal(await statusOf(`${url}/health/ready`), 200);
    assert.doesNotMatch(node.log, /os error 24/);
  });
}

check("silent connections keep out no health check, and no link takes a reserved file", async (defer) => {
  const node = await startWithLimit(defer, 400, CONFIG, "2");
  while (await HOLDERS.clients(node));
  while (await HOLDERS["idle proxies"](node));
  // One more than may be open, so that the node has seen them all when it closes one.
  await Promise.race(Array.from({ length: 33 }, () => hold(node, "public", "")));
  assert.equal(await statusOf(`${node.url}/health/ready`), 200);
  const backends = await startWithLimit(defer, 400, CONFIG, "2");
  while (await HOLDERS["HTTP backends"](backends));
  const headers = { authorization: `Bearer ${API_KEY}`, connection: "upgrade", upgrade: "websocket" };
  const [response] = await once(http.get(`${backends.privateUrl}/api/v1/link`, { agent: false, headers }), "response");
  assert.equal(response.statusCode, 503);
});

check("doctor advises a limit that is enough", async (defer) => {
  const config = `${CONFIG}\nlimits.connections = 1000`;
  const small = await startWithLimit(defer, 400, config, "0");
  const [, advice] = (await small.run(["doctor"])).stdout.match(/LimitNOFILE=(\d+)/);
  const node = await startWithLimit(defer, advice, config, "0");
  for (let number = 0; number < 1000; number += 50) await Promise.all(Array.from({ length: 50 }, () => connectClient(node, {})));
  assert.match((await node.run(["doctor"])).stdout, /ok +open files/);
});

await runChecks();
