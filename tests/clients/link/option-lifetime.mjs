// Checks when a server's options reach the node, how long they last, and how large a message they allow.
//   node link/option-lifetime.mjs PRIVATE_URL PUBLIC_URL
import assert from "node:assert/strict";
import { once } from "node:events";
import { until } from "../lib/check.mjs";
import { installed } from "./installed.mjs";
import { Endpoint, listen, runChecks, startApplication, uniqueApplication, WAIT_TIMEOUT_MS } from "./option-kit.mjs";

const [privateUrl, publicUrl] = process.argv.slice(2);
const { Server } = await installed();
const start = (options) => startApplication(Server, { privateUrl, publicUrl }, options);

async function isLinked(io) {
  const headers = { authorization: `Bearer ${process.env.TIDINGS_API_KEY}` };
  const servers = await (await fetch(`${privateUrl}/api/health/detailed`, { headers })).text();
  return servers.includes(io.engine.links.id);
}

// First and alone, so that no other application can take its clients.
{
  const { io, direct } = await start({ maxHttpBufferSize: 5e6 });
  assert.ok(await isLinked(io));
  await io.close();
  await until("the link is gone", async () => !(await isLinked(io)), WAIT_TIMEOUT_MS);
  assert.equal((await direct.handshake()).maxPayload, 5e6, "the last options apply during a restart");
}

await runChecks({
  async "options that were not given stay as the node has them"() {
    const { endpoints } = await start({ pingTimeout: 7000 });
    for (const endpoint of endpoints) {
      const { pingInterval, pingTimeout, maxPayload } = await endpoint.handshake();
      assert.deepEqual([pingInterval, pingTimeout, maxPayload], [77_000, 7000, 1e6]);
    }
  },

  async "a client that arrives before the link is up gets the options"() {
    const { http, origin } = await listen();
    const names = uniqueApplication();
    new Server(http, { ...names, tidings: privateUrl, pingTimeout: 8000 });
    assert.equal((await new Endpoint(origin, names.path).handshake()).pingTimeout, 8000);
  },

  async "attach adds options after the link is up"() {
    const { http, origin } = await listen();
    const names = uniqueApplication();
    const io = new Server(undefined, { ...names, tidings: privateUrl, pingInterval: 6000 });
    await once(io.engine, "linked");
    // As in Socket.IO, the constructor's options win.
    io.attach(http, { pingInterval: 1, pingTimeout: 9000 });
    await io.engine.links.sync();
    const { pingInterval, pingTimeout } = await new Endpoint(origin, names.path).handshake();
    assert.deepEqual([pingInterval, pingTimeout], [6000, 9000]);
  },

  async "io.connectTimeout() applies to new clients"() {
    const { io, own } = await start({});
    assert.equal(io.connectTimeout(), 45_000);
    io.connectTimeout(50);
    await io.engine.links.sync();
    await (await own.openWebSocket()).closed;
  },

  async "the connection's id is the client's sid"() {
    const { io, endpoints } = await start({});
    for (const endpoint of endpoints) {
      const client = await endpoint.connect();
      const socket = io.sockets.sockets.get(client.id);
      assert.deepEqual([socket.conn.id, socket.client.id], [client.io.engine.id, client.io.engine.id]);
    }
  },

  async "a packet larger than 100 MiB arrives and returns"() {
    const { direct, io } = await start({ maxHttpBufferSize: 1e8 });
    io.on("connection", (socket) => socket.on("files", (files, ack) => ack(files.length, files[0])));
    const client = await direct.connect({ transports: ["websocket"] });
    const file = Buffer.alloc(53e6, 1);
    const [count, first] = await new Promise((resolve) => client.emit("files", [file, file], (...ack) => resolve(ack)));
    assert.ok(count === 2 && file.equals(first));
  },
});
