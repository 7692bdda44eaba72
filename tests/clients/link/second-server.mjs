// Checks when a second server in one process warns about its application name.
// Usage: node link/second-server.mjs PRIVATE_URL
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { Server as StockServer } from "socket.io";
import { io as connect } from "socket.io-client";
import { installed } from "./installed.mjs";

const { Server, createAdapter } = await installed();
const [tidings] = process.argv.slice(2);
const warnings = [];
process.removeAllListeners("warning");
process.on("warning", (warning) => warnings.push(warning));

async function startServer(options) {
  const io = new Server(createServer().listen(0, "127.0.0.1"), { tidings, ...options });
  await once(io.engine, "linked");
  return io;
}

async function startWithAdapter() {
  const io = new StockServer(createServer().listen(0, "127.0.0.1"), { adapter: createAdapter({ tidings }) });
  await once(io.of("/").adapter, "linked");
  return io;
}

/** Asserts that a backend's emit to a room of `application` reaches a client of `io`. */
async function assertReachable(io, application) {
  io.on("connection", (socket) => socket.join("all"));
  const client = connect(`http://127.0.0.1:${io.httpServer.address().port}`, { forceNew: true });
  await once(client, "connect");
  // The node answers after it has applied the join.
  await io.in("all").fetchSockets();
  const received = once(client, "note", { signal: AbortSignal.timeout(30_000) });
  const response = await fetch(`${tidings}/api/v1/emit`, {
    method: "POST",
    headers: { authorization: `Bearer ${process.env.TIDINGS_API_KEY}`, "content-type": "application/json" },
    body: JSON.stringify({ application, room: "all", event: "note", data: 1 }),
  });
  assert.ok(response.ok, await response.text());
  assert.deepEqual(await received, [1]);
  client.close();
}

const first = await startServer();
const others = [await startServer({ path: "/side" }), await startServer({ application: "shop" })];
assert.deepEqual(warnings, [], "another path or an explicit name is deliberate");
await Promise.all(others.map((io) => io.close()));

const second = await startServer();
assert.deepEqual(warnings.map(({ code }) => code), ["TIDINGS_APPLICATION"]);
assert.match(warnings.pop().message, /application name "\/socket\.io"/);
await first.close();
await assertReachable(second, "/socket.io");

const third = await startServer();
assert.deepEqual(warnings, [], "the default name is free again");
await Promise.all([second.close(), third.close()]);

// The option that the warning suggests, and the adapter, both stay in the default application.
for (const start of [() => startServer({ application: "" }), startWithAdapter]) {
  const [old, next] = [await start(), await start()];
  await old.close();
  await assertReachable(next);
  await next.close();
}
assert.deepEqual(warnings, []);
process.exit(0);
