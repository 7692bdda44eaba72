// One process of the application. It runs the commands of its parent, with one Socket.IO server at a time.
import { once } from "node:events";
import { createServer } from "node:http";
import { createAdapter as createRedisAdapter } from "@socket.io/redis-adapter";
import { Redis } from "ioredis";
import { Server } from "socket.io";
import { installed } from "../../clients/link/installed.mjs";

const tidings = await installed();
const TIMEOUT_MS = 20_000;
let io;
let redisClients = [];

/** Blocks the event loop, as other work would. */
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

const commands = {
  async start({ name, application, way, urls }) {
    const http = createServer();
    const link = { tidings: urls, application };
    if (way === "redis") {
      redisClients = [new Redis(urls[0]), new Redis(urls[0])];
      io = new Server(http, { adapter: createRedisAdapter(...redisClients, { key: application, requestsTimeout: TIMEOUT_MS }) });
      // The Redis adapter does not wait for its subscriptions.
      await redisClients[1].ping();
    } else if (way === "adapter") {
      io = new Server(http, { adapter: tidings.createAdapter({ ...link, requestsTimeout: TIMEOUT_MS }) });
      io.of("/").adapter.on("error", () => undefined);
    } else {
      io = new tidings.Server(http, link);
    }
    io.on("name", (respond) => respond(name));
    io.on("joined", (room) => commands.emit({ room, count: 1 }, name));
    io.on("connection", onConnection);
    await once(http.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${http.address().port}`;
  },
  async stop() {
    await io.close();
    await Promise.all(redisClients.splice(0).map((client) => client.quit()));
  },
  emit({ room = [], except = [], count }, sender) {
    for (let nth = 0; nth < count; nth += 1) io.to(room).except(except).emit("event", sender, nth, Buffer.from([nth]));
  },
  moveAndEmit({ id, room }, sender) {
    io.in(id).socketsJoin(room);
    commands.emit({ room, count: 1 }, sender);
    io.in(id).socketsLeave(room);
    commands.emit({ room, count: 2 }, sender);
  },
  fence: () => void io.emit("fence"),
  kick: ({ id }) => io.in(id).disconnectSockets(),
  fetchSockets: async ({ room = [] }) => (await io.in(room).fetchSockets()).map(({ data }) => data.name).sort(),
  emitWithAck: async ({ room = [] }) => (await io.to(room).timeout(TIMEOUT_MS).emitWithAck("name")).sort(),
  serverSideEmit: async () => (await io.serverSideEmitWithAck("name")).sort(),
};

function onConnection(socket) {
  const { name, room, busyMs } = socket.handshake.auth;
  socket.data.name = name;
  block(busyMs);
  socket.join(room);
  socket.on("change", async ({ method, room, isAwaited, notifiesServers, busyMs }, ack) => {
    const changed = socket[method](room);
    if (isAwaited) await changed;
    if (notifiesServers) io.serverSideEmit("joined", room);
    ack();
    block(busyMs);
  });
  socket.on("disconnect", (reason) => reason === "server shutting down" && io.emit("farewell"));
}

process.on("message", async ([command, ...args]) => {
  try {
    process.send({ result: await commands[command](...args) });
  } catch (error) {
    process.send({ error: error.message });
  }
});
process.on("disconnect", () => process.exit());
process.send({});
