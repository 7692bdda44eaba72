// Bursts beyond limits.outbox, from a linked server:
//   node link/backlog.mjs CASE PRIVATE_URL PUBLIC_URL
import assert from "node:assert/strict";
import { once } from "node:events";
import { io as connect } from "socket.io-client";
import { installed } from "./installed.mjs";

const { Server } = await installed();
const [name, tidings, url] = process.argv.slice(2);
const TRANSPORTS = ["websocket", "polling"];
const PART = Buffer.alloc(1_000_000, 7);
const LIMIT_MESSAGE = "the server sent more than limits.backlog allows";
const PART_COUNT = 10;
const NUMBERS = [...Array(PART_COUNT).keys()];

const io = new Server({ tidings, ...(name === "recovered" && { connectionStateRecovery: {} }) });
const burst = (target) => NUMBERS.forEach((number) => target.emit("part", number, PART));
const event = (emitter, name) => new Promise((resolve) => emitter.once(name, resolve));

io.use((socket, next) => {
  if (socket.handshake.auth.source === "middleware") burst(socket);
  next();
});
io.on("connection", (socket) => {
  const { source } = socket.handshake.auth;
  if (source === "connection") burst(socket);
  // More than the 256 MiB that one link message may have.
  if (source === "flood") for (let count = 0; count < 28; count += 1) burst(socket);
  if (source === "room") burst(io.to(socket.id));
  socket.on("burst", () => burst(socket));
  socket.on("single", (reply) => reply(Buffer.alloc(PART.length * PART_COUNT)));
  socket.on("echo", (reply) => reply());
});
await once(io.engine, "linked");

function open(transport, source) {
  const client = connect(url, { transports: [transport], auth: { source }, forceNew: true, reconnection: false });
  const numbers = [];
  const received = new Promise((resolve) => {
    client.on("part", (number, part) => {
      assert.ok(PART.equals(part));
      if (numbers.push(number) === PART_COUNT) resolve(numbers);
    });
  });
  if (source === "event") client.emit("burst");
  return { client, numbers, received };
}

const failure = (client) =>
  Promise.race([event(client, "disconnect"), event(client, "connect_error")]).then((reason) => `ended: ${reason}`);

const cases = {
  async delivered() {
    for (const transport of TRANSPORTS) {
      for (const source of ["middleware", "connection", "room", "event"]) {
        const { client, received } = open(transport, source);
        assert.deepEqual(await Promise.race([received, failure(client)]), NUMBERS, `${source} by ${transport}`);
        client.close();
      }
      const { client } = open(transport);
      assert.equal((await client.emitWithAck("single")).length, PART.length * PART_COUNT);
      await client.emitWithAck("echo");
      client.close();
    }
  },

  async recovered() {
    for (const transport of TRANSPORTS) {
      const connection = once(io, "connection");
      const { client, received } = open(transport);
      const [socket] = await connection;
      // A client needs an offset to recover from.
      io.emit("hello");
      await event(client, "hello");
      const disconnected = Promise.all([once(socket, "disconnect"), event(client, "disconnect")]);
      client.io.engine.close();
      await disconnected;
      burst(io);
      client.connect();
      assert.deepEqual(await Promise.race([received, failure(client)]), NUMBERS, transport);
      assert.ok(client.recovered);
      client.close();
    }
  },

  // The node's limits.backlog is less than a burst. The kernel would buffer a WebSocket's share of it.
  async exceeded() {
    for (const transport of TRANSPORTS) {
      // A middleware's output is written at once, but that of the handler waits for the CONNECT reply.
      const { client } = open(transport, transport === "polling" ? "middleware" : "connection");
      const error = await event(client, "connect_error");
      assert.equal(error.data.code, "backlog_exceeded");
      assert.equal(client.active, false, "the client does not reconnect");
    }
    const flooded = open("polling", "flood").client;
    assert.equal((await Promise.race([event(flooded, "error"), event(flooded, "connect_error")])).message, LIMIT_MESSAGE);
    const { client, numbers } = open("polling", "event");
    const [error, reason] = await Promise.all([event(client, "error"), event(client, "disconnect")]);
    assert.deepEqual([error.code, reason, client.active], ["backlog_exceeded", "io server disconnect", false]);
    assert.ok(numbers.length > 0);
    assert.deepEqual(numbers, NUMBERS.slice(0, numbers.length));
  },
};

await cases[name]();
process.exit(0);
