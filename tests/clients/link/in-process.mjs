// Clients that a node cannot serve are served in the application's process:
//   node link/in-process.mjs URL PUBLIC            of a node, its private and its public side
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { promisify } from "node:util";
import { io as connect } from "socket.io-client";
import connectOld from "socket.io-client-2";
import parser from "socket.io-msgpack-parser";
import { until } from "../lib/check.mjs";
import { folder } from "./installed.mjs";
import { connectTo, dependency, listen, nextEvent, Server, startApplication, WAIT_TIMEOUT_MS, warnings } from "./own-port-kit.mjs";

const [tidings, direct] = process.argv.slice(2);
const { Server: EngineIoServer, Socket: EngineIoSocket } = dependency("engine.io");
const { WebSocket, WebSocketServer } = dependency("ws");
const isInProcess = (socket) => socket.conn instanceof EngineIoSocket;
const get = (url, query, headers) => fetch(`${url}/socket.io/?transport=polling&${query}`, { headers });

/** Asserts that direct clients go to a server that is started now, although earlier servers have priority. */
async function assertNoServerTakesDirectClients() {
  const { io } = await startApplication(tidings);
  // `attachApp` patches the adapters of the whole process, so that other servers' WebSockets would fail.
  await connectTo(io, direct, { transports: ["polling"] });
  await connectTo(io, direct, { transports: ["polling"] });
  await io.close();
}

/** Asserts that each client gets one event for a room that all of them join. */
async function assertRoomReaches(io, pairs) {
  for (const { socket } of pairs) socket.join("news");
  const received = pairs.map(({ client }) => nextEvent(client, "headline"));
  io.to("news").emit("headline", "today", Buffer.from([1, 2]));
  for (const [text, bytes] of await Promise.all(received)) assert.deepEqual([text, [...new Uint8Array(bytes)]], ["today", [1, 2]]);
}

async function oldClientsShareRoomsWithNewOnes() {
  const { io, url } = await startApplication(tidings, { allowEIO3: true });
  const pairs = [
    await connectTo(io, url, {}, connectOld),
    await connectTo(io, url, { transports: ["websocket"] }, connectOld),
    await connectTo(io, url, { transports: ["polling"] }, connectOld),
    await connectTo(io, url),
    await connectTo(io, direct),
  ];
  assert.deepEqual(pairs.map(({ socket }) => isInProcess(socket)), [true, true, true, false, false]);
  await until("the upgrade", () => pairs[0].socket.conn.upgraded, WAIT_TIMEOUT_MS);
  await assertRoomReaches(io, pairs);
  assert.deepEqual([io.engine.clientsCount, Object.keys(io.engine.clients).length], [5, 5]);
  const disconnected = pairs.map(({ client }) => nextEvent(client, "disconnect"));
  await Promise.all([io.close(), ...disconnected]);
  assert.equal(io.engine.clientsCount, 0);
}

async function hooksTreatBothKindsAlike() {
  const allowRequest = (request, answer) => answer("who?", request._query.who !== "nobody");
  const page = "https://page.example";
  const { io, url } = await startApplication(tidings, { allowEIO3: true, allowRequest, cors: { origin: page } });
  let log = [];
  io.engine.use((request, response, next) => {
    log.push("middleware");
    response.setHeader("x-middleware", "yes");
    next(request._query.who === "broken" ? new Error("broken") : undefined);
  });
  io.engine.on("initial_headers", (headers) => log.push((headers["x-initial"] = "initial_headers")));
  io.engine.on("headers", (headers) => log.push((headers["x-every"] = "headers")));
  io.engine.on("connection_error", ({ code }) => log.push(`error ${code}`));
  const names = ["x-middleware", "x-initial", "x-every", "access-control-allow-origin"];
  for (const version of ["EIO=3", "EIO=4"]) {
    const poll = async (query, origin = page) => {
      log = [];
      const response = await get(url, `${version}&${query}`, { origin });
      await response.text();
      return [response.status, log, ...(response.ok ? names.map((name) => response.headers.get(name)) : [])];
    };
    const accepted = [["middleware", "initial_headers", "headers"], "yes", "initial_headers", "headers", page];
    assert.deepEqual(await poll("who=ann"), [200, ...accepted]);
    assert.deepEqual(await poll("who=nobody"), [403, ["middleware", "error 4"]]);
    assert.deepEqual(await poll("who=broken"), [400, ["middleware", "error 3"]]);
    assert.deepEqual(await poll("sid=unknown"), [400, ["middleware", "error 1"]]);
    assert.deepEqual(await poll("who=ann", "https://other.example"), [403, ["error 4"]]);
    log = [];
    const websocket = new WebSocket(`${url}/socket.io/?${version}&transport=websocket`, { origin: page });
    const [{ headers }] = await once(websocket, "upgrade");
    assert.deepEqual([log, ...names.map((name) => headers[name])], accepted);
  }
  await io.close();
}

async function connectTimeoutApplies() {
  const { io, url } = await startApplication(tidings, { parser, connectTimeout: 50 });
  await once(new WebSocket(`${url}/socket.io/?EIO=4&transport=websocket`), "close");
  await io.close();
}

async function customParserServesAllClients() {
  const { io, url } = await startApplication(tidings, { parser });
  const pairs = [await connectTo(io, url, { parser }), await connectTo(io, url, { parser, transports: ["websocket"] })];
  assert.ok(pairs.every(({ socket }) => isInProcess(socket)));
  await assertRoomReaches(io, pairs);
  await assertNoServerTakesDirectClients();
  await io.close();
}

async function generateIdNamesAllClients() {
  const { io, url } = await startApplication(tidings);
  io.engine.generateId = async ({ _query: { name } }) => name ?? Promise.reject(new Error("no name"));
  const own = await connectTo(io, url, { query: { name: "ann" } });
  assert.deepEqual([own.client.io.engine.id, own.socket.conn.id], ["ann", "ann"]);
  const { socket } = await connectTo(io, direct, { query: { name: "bob" } });
  assert.deepEqual([socket.conn.id, io.engine.clients.bob], ["bob", socket.conn]);
  for (const address of [url, direct]) {
    const client = connect(address, { forceNew: true, reconnection: false });
    const [{ code, context }] = await once(io.engine, "connection_error");
    assert.deepEqual([code, context.name, context.error.message], [3, "ID_GENERATION_ERROR", "no name"]);
    client.close();
  }
  await io.close();
}

async function wsEngineAndInitialPacketAreUsed() {
  let upgrades = 0;
  class CountingServer extends WebSocketServer {
    handleUpgrade(...args) {
      upgrades += 1;
      super.handleUpgrade(...args);
    }
  }
  const custom = await startApplication(tidings, { wsEngine: CountingServer });
  await connectTo(custom.io, custom.url, { transports: ["websocket"] });
  assert.equal(upgrades, 1);
  await custom.io.close();
  const { io, url } = await startApplication(tidings, { initialPacket: "welcome" });
  assert.match(await (await get(url, "EIO=4")).text(), /^0\{.*\}.4welcome$/);
  await io.close();
}

async function webTransportSessionsAreServed() {
  const { createPacketDecoderStream, createPacketEncoderStream } = dependency("engine.io-parser");
  const { io, url } = await startApplication(tidings, { transports: ["polling", "websocket", "webtransport"] });
  const { sid, upgrades } = JSON.parse((await (await get(url, "EIO=4")).text()).slice(1));
  assert.deepEqual(upgrades, ["websocket", "webtransport"]);
  // The interface of a session of @fails-components/webtransport.
  const [up, down] = [createPacketEncoderStream(), createPacketDecoderStream(1e6, "nodebuffer")];
  const stream = { readable: up.readable, writable: down.writable };
  const incomingBidirectionalStreams = new ReadableStream({ start: (controller) => controller.enqueue(stream) });
  io.engine.onWebTransportSession({ incomingBidirectionalStreams, closed: new Promise(() => {}), close() {} });
  const writer = up.writable.getWriter();
  writer.write({ type: "open", data: JSON.stringify({ sid }) });
  writer.write({ type: "ping", data: "probe" });
  assert.deepEqual((await down.readable.getReader().read()).value, { type: "pong", data: "probe" });
  writer.write({ type: "upgrade" });
  writer.write({ type: "message", data: "0" });
  const [socket] = await once(io, "connection");
  assert.deepEqual([socket.conn.id, socket.conn.transport.name], [sid, "webtransport"]);
  await io.close();
}

async function boundEngineIsServedAndGuardsDirectClients() {
  const engine = new EngineIoServer({ allowRequest: (request, answer) => answer(null, request._query.who !== "nobody") });
  const io = new Server({ tidings, application: "bound" });
  assert.equal(io.bind(engine).engine, engine);
  io.on("connection", () => {});
  engine.use((request, _response, next) => next(request._query.who === "broken" ? new Error("broken") : undefined));
  const { http, url } = await listen(createServer((...args) => engine.handleRequest(...args)));
  http.on("upgrade", (...args) => engine.handleUpgrade(...args));
  await once(engine, "linked");
  const pairs = [await connectTo(io, url), await connectTo(io, direct)];
  assert.deepEqual([pairs.map(({ socket }) => isInProcess(socket)), io.sockets.sockets.size], [[true, false], 2]);
  await assertRoomReaches(io, pairs);
  for (const address of [url, direct]) {
    assert.equal((await get(address, "EIO=4&who=nobody")).status, 403);
    assert.equal((await get(address, "EIO=4&who=broken")).status, 400);
  }
  await Promise.all([...pairs.map(({ client }) => nextEvent(client, "disconnect")), io.close()]);
}

async function boundServerEndsWithItsHttpServer() {
  const program = `
    const io = new (require("@tidings/socket.io").Server)({ tidings: process.argv[1] });
    const http = require("node:http").createServer().listen(0, "127.0.0.1");
    io.bind(require("engine.io").attach(http));
    io.engine.on("linked", () => http.close(() => console.log("closed")));`;
  const { stdout } = await promisify(execFile)(process.execPath, ["-e", program, tidings], { cwd: folder });
  assert.equal(stdout, "closed\n");
}

async function uWebSocketsAppGetsNoDirectClients() {
  const routes = [];
  const app = { any: () => (routes.push("any"), app), ws: () => (routes.push("ws"), app) };
  const io = new Server({ tidings, application: "uws", serveClient: false });
  io.on("connection", () => {});
  // It has offered to take clients by now, so it must link again.
  await once(io.engine, "linked");
  io.attachApp(app);
  await once(io.engine, "linked");
  assert.deepEqual(routes, ["any", "ws"]);
  await assertNoServerTakesDirectClients();
  await io.close();
}

for (const test of [
  oldClientsShareRoomsWithNewOnes,
  hooksTreatBothKindsAlike,
  connectTimeoutApplies,
  customParserServesAllClients,
  generateIdNamesAllClients,
  wsEngineAndInitialPacketAreUsed,
  webTransportSessionsAreServed,
  boundEngineIsServedAndGuardsDirectClients,
  boundServerEndsWithItsHttpServer,
  uWebSocketsAppGetsNoDirectClients,
]) {
  console.log(test.name);
  await test();
}
assert.deepEqual(warnings.filter((warning) => /cannot be used/.test(warning)), []);
process.exit(0);
