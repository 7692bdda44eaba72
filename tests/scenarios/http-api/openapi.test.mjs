// Validates real responses of every route of the private API against the OpenAPI description that the node serves.
// needs: nodes=4
import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import msgpack from "notepack.io";
import { WebSocket } from "ws";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { API_KEY, atExit, Node, startCluster, startNode } from "../../clients/lib/node.mjs";
import { Description } from "../../clients/lib/openapi.mjs";
import { Backend } from "../../clients/lib/reports.mjs";

const WITH_KEY = { authorization: `Bearer ${API_KEY}` };
const STATUS_PATHS = ["/api/health/detailed", "/api/v1/overview", "/api/v1/cluster", "/api/v1/cluster/slots"];

const single = await startNode(atExit, "");
const document = await (await single.request("GET", "/api/openapi.json")).json();
const description = new Description(document);

/**
 * Sends a request, and validates the response.
 * @param {Node} node
 * @param {string} request The method and path.
 * @param {unknown} [body]
 * @param {Record<string, string>} [headers]
 */
async function send(node, request, body, headers = WITH_KEY) {
  const [method, path] = request.split(" ");
  const origin = node.privateUrl;
  const response = await fetch(origin + path, {
    method,
    headers: { origin, "content-type": "application/json", ...headers },
    body: typeof body === "string" ? body : JSON.stringify(body),
  });
  return { status: response.status, headers: response.headers, body: description.validate(request, response, await response.text()) };
}

/**
 * Returns a function that sends a request to `node`, expects a status, and returns the body.
 * @type {(node: Node) => (status: number, request: string, body?: unknown, headers?: Record<string, string>) => Promise<any>}
 */
const caller = (node) => async (status, request, body, headers) => {
  const response = await send(node, request, body, headers);
  assert.equal(response.status, status, `${request}: ${JSON.stringify(response.body)}`);
  return response.body;
};

/** @param {Node} node */
async function callEmitRoutes(node) {
  const call = caller(node);
  const [live, logged] = ["lobby", "trades:ann"].map((room) => ({ room, event: "note", data: 1 }));
  const asked = { user: "ann", event: "asked", data: 1, ack: { timeoutMs: 10_000 } };
  await call(202, "POST /api/v1/emit", live);
  assert.ok((await call(202, "POST /api/v1/emit", logged)).offset);
  await call(200, "POST /api/v1/emit", asked);
  await call(400, "POST /api/v1/emit", {});
  await call(404, "POST /api/v1/emit", { path: "/api/v1/unknown" });
  await call(401, "POST /api/v1/emit", live, {});
  const items = [live, logged, asked, {}];
  await call(202, "POST /api/v1/emit/batch", items);
  await call(200, "POST /api/v1/emit/stream", items.map((it) => `${JSON.stringify(it)}\n`).join(""));
  await call(202, "POST /api/v1/quotes/ACME", {});
  for (const path of ["portfolio", "trades/executed", "trades/failed", "notices", "quotes/ACME"]) {
    await call(202, `POST /api/v1/users/ann/${path}`, {});
  }
}

/** @type {(node: Node, socketId: string) => Promise<void>} */
async function callSocketRoutes(node, socketId) {
  const call = caller(node);
  for (const action of ["join", "leave"]) await call(202, `POST /api/v1/rooms/lobby/${action}`, { users: ["ann"] });
  for (const [path, list] of [
    ["rooms", "rooms"],
    ["rooms/trades:ann", "sockets"],
    ["rooms/trades:ann/presence", "users"],
    ["rooms/trades:ann/history", "events"],
    ["sockets", "sockets"],
    ["users/ann", "sockets"],
  ]) {
    for (const query of ["", "?limit=1"]) assert.ok((await call(200, `GET /api/v1/${path}${query}`))[list].length, path);
  }
  await call(200, "DELETE /api/v1/rooms/trades:nobody/history");
  await call(200, `GET /api/v1/sockets/${socketId}`);
  await call(404, "GET /api/v1/sockets/unknown");
  await call(202, `POST /api/v1/sockets/${socketId}/disconnect`);
  await call(202, "POST /api/v1/users/ann/disconnect");
}

/** @param {Node} node */
async function callSessionRoutes(node) {
  const call = caller(node);
  const { sessionID } = await call(201, "POST /api/v1/sessions", { userId: "bob", claims: { role: "guest" } });
  await call(409, "POST /api/v1/sessions", { userId: "cat", sessionID });
  await call(200, `GET /api/v1/sessions/${sessionID}`);
  // On a loaded machine, a peer can be late, which makes the status 200.
  for (const request of revocations(sessionID)) assert.ok((await send(node, request)).status < 300, request);
  await call(404, `GET /api/v1/sessions/${sessionID}`);
}

/** @param {string} sessionId */
function revocations(sessionId) {
  return [`sessions/${sessionId}`, "users/dan/sessions", "users/dan/devices/phone"].map((path) => `DELETE /api/v1/${path}`);
}

/** @param {Node} node */
async function callNodeRoutes(node) {
  const call = caller(node);
  await call(404, "POST /api/v1/executors/desk/flatten", { account: "ann" });
  await call(204, "PUT /api/v1/executors/desk", { obeys: true });
  await call(202, "POST /api/v1/executors/desk/flatten", { account: "ann" });
  await call(200, "PUT /api/v1/executors/desk", { obeys: true });
  const others = ["/health", "/health/ready", "/health/live", "/metrics", "/api/openapi.json", "/api/v1/executors", "/api/v1/backup"];
  for (const path of [...STATUS_PATHS, ...others]) await call(200, `GET ${path}`);
  await call(400, "POST /api/v1/cluster/forget/unknown");
  await call(200, "POST /api/v1/cluster/forget/0123456789abcdef");
}

/** @param {Node} node */
async function callAdminRoutes(node) {
  const call = caller(node);
  const account = { username: "root", password: "a long password of a test" };
  await node.run(["admin", "add", account.username, "--password-stdin"], account.password);
  await call(204, "GET /admin/session", undefined, {});
  await call(415, "POST /admin/login", account, { "content-type": "text/plain" });
  const login = await send(node, "POST /admin/login", account, {});
  const cookie = login.headers.get("set-cookie").split(";")[0];
  const admin = { cookie, "x-admin-proof": login.body.proof };
  for (const method of ["GET", "POST"]) await call(200, `${method} /admin/session`, undefined, admin);
  await call(403, "POST /admin/session", undefined, { cookie });
  await call(400, "POST /admin/tail", { room: "" }, admin);
  const { watch } = await call(200, "POST /admin/tail", { payloads: true }, admin);
  await connectClient(node, await node.session("eve"));
  await until("an emit is in the tail", async () => {
    await node.emit("user:eve", 1);
    return (await call(200, "POST /admin/tail", { watch, payloads: true }, admin)).lines.some((it) => it.payload);
  });
  await call(204, "POST /admin/logout", undefined, admin);
}

/** @type {(node: Node, clientNode: Node) => Promise<void>} */
async function callRoutes(node, clientNode) {
  const socket = await connectClient(clientNode, await clientNode.session("ann"));
  socket.on("asked", (_, reply) => reply({ any: "value" }));
  await subscribe(socket, "trades");
  await callEmitRoutes(node);
  await callSocketRoutes(node, socket.id);
  await callSessionRoutes(node);
  await callNodeRoutes(node);
  await callAdminRoutes(node);
}

check("a single node responds as described", () => callRoutes(single, single));

check("occupied rooms and states are as described", async (defer) => {
  const node = await startNode(defer, `${(await new Backend().start(defer)).config}
    channels.chat = { rooms = ["chat"], class = "live", presence = true, presence_state = true }`);
  const [call, socket] = [caller(node), await connectClient(node, await node.session("ann"))];
  await subscribe(socket, "chat");
  await socket.emitWithAck("presence:set", { room: "chat", state: { status: "away" } });
  assert.ok((await call(200, "GET /api/v1/rooms/chat/presence")).users[0].connections[0].state);
  await until("the room is listed", async () => (await send(node, "GET /api/v1/channels/chat/occupied")).body.rooms?.length);
  await call(404, "GET /api/v1/channels/other/occupied");
});

check("a cluster responds as described, also about a peer that differs or hangs", async (defer) => {
  const [node, peer] = await startCluster(defer, 3, "");
  const call = caller(node);
  const untilSomePeer = (what, matches) => until(what, async () => (await call(200, "GET /api/v1/cluster")).peers.some(matches), 30_000);
  await callRoutes(node, peer);
  appendFileSync(join(peer.home, "tidings.toml"), '[channels.chat]\nrooms = ["chat:{id}"]\nclass = "live"\nopen = true\n');
  await peer.run(["reload"]);
  await untilSomePeer("the channels differ", (it) => it.differingChannels?.length);

  // Only requests that start before the peer is declared dead name it, so a loaded machine may need several attempts.
  const lists = ["rooms", "rooms/a", "rooms/a/presence", "sockets", "users/ann"].map((path) => `GET /api/v1/${path}`);
  const allNamePeer = async () => {
    peer.child.kill("SIGCONT");
    await untilSomePeer("the peer is linked", (it) => it.name === "node-1" && it.alive && it.linked);
    const requests = [...revocations((await node.session("bob")).sessionID), ...lists, "POST /api/v1/users/ann/disconnect"];
    peer.child.kill("SIGSTOP");
    return (await Promise.all(requests.map((it) => send(node, it)))).every(({ body }) => body?.unreachable);
  };
  await until("the responses name the peer", allNamePeer, 30_000);
  await untilSomePeer("the peer is dead", (it) => !it.alive);
  for (const path of STATUS_PATHS) await call(200, `GET ${path}`);
});

check("the status of optional components is as described", async (defer) => {
  const { host: failingServer } = new URL(await serveJson(defer, () => [500, {}]));
  const config = `
    namespaces = [{ name = "/" }, { name = "/linked", linked = true }]
    hooks = [{ url = "http://${failingServer}", events = ["order"], secret = "the secret of a hook in a test" }]
    acme = { domains = ["tidings.test"], directory = "https://${failingServer}", terms_agreed = true }
    [mongodb]
    uri = "mongodb://${failingServer}/shop"
    timeout = "1s"
    streams = [{ name = "trades", collection = "trades", event = "trade", room = "trades:{userId}" }]
  `;
  const node = await new Node(defer, config).start();
  const call = caller(node);
  await until("MongoDB fails", async () => (await send(node, "GET /health")).body.reasons?.includes("mongodb"), 30_000);
  const link = new WebSocket(`ws://${node.addresses.private}/api/v1/link`, { headers: WITH_KEY });
  defer(() => link.terminate());
  const [[upgrade]] = await Promise.all([once(link, "upgrade"), once(link, "message")]);
  description.validate("GET /api/v1/link", { status: upgrade.statusCode, headers: new Headers(upgrade.headers) }, "");
  link.send(msgpack.encode([{ ready: { protocol: 1, id: "shop-1", name: "shop" } }]));
  await until("the server is linked", async () => (await call(200, "GET /api/v1/overview")).backends.linked.length);
  const { hooks, certificate, mongodb } = await call(200, "GET /api/health/detailed");
  assert.ok(hooks.length && certificate.acme && mongodb.logout && mongodb.streams.length);
});

check("every successful response of every route was validated", () => assert.deepEqual(description.untested(), []));

check("deviations from the description and untested routes are noticed", async () => {
  const unused = new Description(document);
  assert.ok(unused.untested().includes("GET /api/v1/cluster 200"));
  const response = await single.request("GET", "/api/v1/cluster");
  const body = await response.json();
  for (const [change, error] of [[{ extra: 1 }, /additional/], [{ name: undefined }, /required/], [{ name: null }, /must be string/]]) {
    const text = JSON.stringify({ ...body, node: { ...body.node, ...change } });
    assert.throws(() => unused.validate("GET /api/v1/cluster", response, text), error);
  }
});

await runChecks({ isSerial: true });
