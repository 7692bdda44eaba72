// The public interface of Engine.IO's server and socket, and the relay behind the application's port:
//   node link/engine-api.mjs URL PUBLIC            of a node, its private and its public side
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { until } from "../lib/check.mjs";
import { connectTo, dependency, listen, nextEvent, startApplication, WAIT_TIMEOUT_MS } from "./own-port-kit.mjs";

const [tidings, direct] = process.argv.slice(2);
const { io, url } = await startApplication(tidings);
const { engine } = io;

// Every member that Engine.IO's types declare public.
for (const name of ["attach", "close", "generateId", "handleRequest", "handleUpgrade", "onWebTransportSession", "use"]) {
  assert.equal(typeof engine[name], "function", name);
}
const reference = new (dependency("engine.io").Server)();
for (const name of ["polling", "websocket"]) assert.deepEqual(engine.upgrades(name), reference.upgrades(name));

// An application can route requests to the engine itself, or attach it to a further server.
const routed = await listen(createServer((...args) => engine.handleRequest(...args)));
routed.http.on("upgrade", (...args) => engine.handleUpgrade(...args));
const further = await listen();
engine.attach(further.http);
for (const [address, path] of [[url], [direct], [routed.url, "/any"], [further.url, "/engine.io"]]) {
  for (const transports of [["websocket"], ["polling", "websocket"]]) {
    const { client, socket } = await connectTo(io, address, { transports, path });
    const { conn } = socket;
    await until("the upgrade", () => conn.transport.name === "websocket", WAIT_TIMEOUT_MS);
    assert.deepEqual([conn.upgraded, conn.upgrading, conn.server], [transports.length === 2, false, engine]);
    assert.deepEqual([Object.keys(engine.clients), engine.clients[conn.id], engine.clientsCount], [[conn.id], conn, 1]);
    const sent = new Promise((resolve) => conn.send('2["raw",1]', resolve));
    const all = await Promise.all([nextEvent(client, "raw"), sent, once(engine, "drain")]);
    assert.deepEqual(all, [[1], conn.transport, [conn]]);
    client.close();
    await once(conn, "close");
    assert.deepEqual([engine.clients, engine.clientsCount], [{}, 0]);
  }
}

// Messages larger than any buffer pass in both directions.
io.on("connection", (socket) => socket.on("echo", (value, ack) => ack(value)));
for (const transports of [["websocket"], ["polling"]]) {
  const { client } = await connectTo(io, url, { transports });
  for (const letter of "abc") {
    const text = letter.repeat(900_000);
    assert.ok((await client.emitWithAck("echo", text)) === text);
  }
  client.close();
}

const send = async (query, parts, headers = {}) => {
  const outgoing = request(`${url}/socket.io/?EIO=4&transport=polling${query}`, { method: parts ? "POST" : "GET", headers });
  for (const part of parts ?? []) outgoing.write(part);
  const [response] = await once(outgoing.end(), "response");
  return { status: response.statusCode, text: Buffer.concat(await response.toArray()).toString() };
};
const open = async (query = "") => `&sid=${JSON.parse((await send(query)).text.slice(1)).sid}`;

// A body may be chunked, or announced with `Expect`.
const session = await open();
assert.equal((await send(session, ["4", "0"])).text, "ok");
assert.match((await send(session)).text, /^40\{"sid"/);
const packet = '421["echo","hi"]';
assert.equal((await send(session, [packet], { expect: "100-continue", "content-length": packet.length })).text, "ok");
assert.equal((await send(session)).text, '431["hi"]');

// Text that a middleware copies from the client into a header cannot add headers to the node's request.
engine.use((incoming, _response, next) => {
  incoming.headers["x-token"] = incoming._query.token;
  next();
});
const injected = await open(`&token=${encodeURIComponent("x\r\ncontent-length: none")}`);
assert.equal((await send(injected, ["40"])).status, 200);
process.exit(0);
