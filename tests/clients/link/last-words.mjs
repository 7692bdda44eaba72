// What a server emits just before it closes or exits reaches its clients, as with Socket.IO:
//   node link/last-words.mjs URL PUBLIC            of a node, its private and its public side
//   node link/last-words.mjs URL CA CHAIN KEY      of a node with TLS; the application's port then has TLS too
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { fileURLToPath } from "node:url";
import { io as connect } from "socket.io-client";
import { until } from "../lib/check.mjs";
import { spawnChild } from "../lib/node.mjs";
import { dependency, listen, nextEvent, Server, WAIT_TIMEOUT_MS } from "./own-port-kit.mjs";

const args = process.argv.slice(2);
const [tidings, direct] = args;
const [ca, cert, key] = args.length > 2 ? args.slice(1).map((file) => readFileSync(file)) : [];
const exit = () => process.exit(0);
const LOST = ["goodbye", "transport close"];
const DISCONNECTED = ["goodbye", "io server disconnect"];

// Engine.IO writes the first packet of a tick at once, and further ones after that write (`Socket.flush`). So a
// disconnect that follows an event is lost in an exit, and the client reconnects.
const SCENARIOS = {
  "exit": { run: (io) => (io.emit("goodbye"), exit()), expected: LOST },
  "disconnect, exit": { run: (io) => (io.disconnectSockets(), exit()), expected: ["io server disconnect"] },
  "emit, disconnect from the namespace, exit": {
    run: (io) => (io.emit("goodbye"), io.disconnectSockets(), exit()),
    expected: LOST,
  },
  "emit, disconnect, close, exit": {
    run: (io) => (io.emit("goodbye"), io.disconnectSockets(true), io.close(), exit()),
    expected: LOST,
  },
  "emit, disconnect, await close": {
    run: (io) => (io.emit("goodbye"), io.disconnectSockets(true), io.close().then(exit)),
    expected: DISCONNECTED,
  },
  // Too much for one write to the link, or one read from the node.
  "much, await close, with survive": {
    options: { survive: true },
    run: (io) => (io.sockets.sockets.forEach((socket) => socket.emit("goodbye", "x".repeat(900_000))), io.close().then(exit)),
    expected: LOST,
  },
  // Nothing calls `exit`: the process must end by itself.
  "close": { run: (io) => (io.emit("goodbye"), io.close()), expected: LOST },
  // An HTTP server closes only once the clients of its own port have left.
  "close the HTTP server": {
    onlyDirect: true,
    run: (io, http) => (io.emit("goodbye"), http.close(exit)),
    expected: LOST,
  },
};

async function serve({ name, isStock }) {
  const { run, options } = SCENARIOS[name];
  const { http, url } = await listen(ca ? createTlsServer({ cert, key }) : createServer());
  const io = new (isStock ? dependency("socket.io-stock").Server : Server)(http, { tidings, ca, ...options });
  let [ready, polls] = [0, 0];
  http.on("request", ({ method }, response) => {
    if (method !== "GET") return;
    polls += 1;
    response.on("close", () => (polls -= 1));
  });
  io.on("connection", (socket) => socket.on("ready", () => (ready += 1)));
  if (!isStock) await once(io.engine, "linked");
  process.send(ca ? url.replace("http", "https") : url);
  const [expected] = await once(process, "message");
  process.disconnect();
  // Engine.IO, too, reaches a polling client only while its poll is open.
  await until("all clients are ready", () => ready === expected.clients && polls === expected.polls, WAIT_TIMEOUT_MS);
  setImmediate(run, io, http);
}

async function check(name, isStock) {
  const { expected, onlyDirect, options } = SCENARIOS[name];
  const child = spawnChild(process.execPath, [...process.execArgv, fileURLToPath(import.meta.url), ...args], {
    env: { ...process.env, SERVE: JSON.stringify({ name, isStock }) },
    stdio: ["inherit", "inherit", "inherit", "ipc"],
  });
  const exited = once(child, "exit");
  const [url] = await once(child, "message");
  const own = onlyDirect ? [] : [[url, "websocket"], [url, "polling"], [url, "polling", "websocket"]];
  const routes = isStock || ca ? own : [...own, [direct, "websocket"]];
  const clients = routes.map(([address, ...transports]) => {
    const client = connect(address, { transports, ca, forceNew: true, reconnection: false });
    const seen = [];
    client.on("goodbye", () => seen.push("goodbye")).on("disconnect", (reason) => seen.push(reason));
    const isSettled = () => client.connected && client.io.engine.transport.name === transports.at(-1);
    const ready = until("the client has its last transport", isSettled, WAIT_TIMEOUT_MS).then(() => client.emit("ready"));
    // With `survive`, a direct client stays connected and waits for another server.
    const stays = options?.survive && address === direct;
    return { client, seen, ready, stays, transports, ended: nextEvent(client, stays ? "goodbye" : "disconnect") };
  });
  await Promise.all(clients.map(({ ready }) => ready));
  // One client reads only after the others have ended, and sends first.
  const slow = options?.survive && clients[0].client;
  if (slow) slow.io.engine.transport.ws.pause();
  child.send({ clients: clients.length, polls: onlyDirect ? 0 : 1 });
  if (slow) {
    await Promise.all(clients.slice(1).map(({ ended }) => ended));
    slow.emit("late").io.engine.transport.ws.resume();
  }
  await Promise.all(clients.map(({ ended }) => ended));
  assert.deepEqual(await exited, [0, null]);
  for (const { client, seen, stays, transports } of clients) {
    // The reason that a polling client sees depends on how its next poll fails.
    const count = stays || transports.at(-1) === "polling" ? 1 : 2;
    const label = `${name}, ${isStock ? "Socket.IO" : client.io.uri === direct ? "direct" : "proxied"}, ${transports}`;
    assert.deepEqual(seen.slice(0, count), expected.slice(0, count), `${label}: ${seen}`);
    client.close();
  }
}

if (process.env.SERVE) {
  await serve(JSON.parse(process.env.SERVE));
} else {
  const names = ca ? ["exit", "emit, disconnect, await close"] : Object.keys(SCENARIOS);
  for (const name of names) {
    const isCompared = !ca && name.includes("disconnect");
    await Promise.all([check(name, false), isCompared && check(name, true)]);
  }
  exit();
}
