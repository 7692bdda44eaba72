// Named applications and the node's own clients do not get each other's events.
// needs: nodes=2
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Emitter as RedisEmitter } from "@socket.io/redis-emitter";
import { Redis } from "ioredis";
import { io as connect } from "socket.io-client";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, BACKPLANE, startCluster, startNode } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { connectClient, eventsUntilEnd, startServer, WAYS } from "../../clients/adapter/support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const python = fileURLToPath(new URL("../../../.tools/venv/bin/python", import.meta.url));

async function startApplication(cleanup, way, node, application) {
  const server = await startServer(cleanup, way, { tidings: node.privateUrl, application });
  server.io.on("connection", (socket) => socket.join(["user:7", 42]));
  return { server, relayed: collect(server.io, "relayed"), ...(await connectClient(cleanup, server)) };
}

async function withRedisEmitter(node, key, use) {
  const redis = new Redis(node.emitterUrl);
  use(new RedisEmitter(redis, { key }));
  await redis.quit();
}

/** Returns the names of each application's events, up to a broadcast for all of them. */
async function eventNames(node, applications) {
  const ended = applications.map(({ client }) => once(client, "end"));
  await node.api("POST", "/emit", { broadcast: true, event: "end" });
  await Promise.all(ended);
  return applications.map(({ received }) => received.splice(0).flat().slice(0, -1).join(" "));
}

for (const way of WAYS) {
  check(`${way}: backends reach only the application that they name`, async (cleanup) => {
    const [near, far] = await startCluster(atExit, 2, "", BACKPLANE);
    const all = await Promise.all(["shop", "blog", ""].map((name) => startApplication(cleanup, way, far, name)));
    const [shop, ...others] = all;
    await withRedisEmitter(near, "shop", (emitter) => {
      emitter.to("user:7").emit("room");
      emitter.to(42).emit("number");
      emitter.to(shop.socket.id).emit("socket");
      emitter.except("user:7").emit("excluded");
      emitter.socketsJoin("new");
      emitter.to("new").emit("joined");
      emitter.serverSideEmit("relayed");
      emitter.emit("all");
    });
    await withRedisEmitter(near, "unknown", (emitter) => emitter.emit("unknown"));
    assert.deepEqual(await eventNames(near, all), ["room number socket joined all", "", "unknown"]);
    await until("the server's event", () => shop.relayed.length === 1);
    assert.ok(others.every(({ relayed, socket }) => relayed.length === 0 && !socket.rooms.has("new")));

    assert.deepEqual(await near.api("POST", "/rooms/vip/join", { application: "blog", users: ["7"] }), { sockets: 1 });
    await near.api("POST", "/emit", { application: "blog", room: "vip", event: "http" });
    await near.api("POST", "/emit", { application: "", broadcast: true, event: "unnamed" });
    await near.api("POST", "/emit", { application: "", room: shop.socket.id, event: "leaked" });
    const emitter = new (await installed("emitter")).Emitter({ url: near.privateUrl, application: "shop" });
    emitter.user("7").emit("node");
    await emitter.flush();
    await promisify(execFile)(python, ["-c", `import tidings; tidings.Emitter("${near.privateUrl}", application="blog").emit("python")`]);
    assert.deepEqual(await eventNames(near, all), ["node", "http python", "unnamed"]);
  });
}

check("a key keeps its meaning while its application is down, also after a restart", async (cleanup) => {
  const node = await startNode(atExit, "", BACKPLANE);
  await (await startApplication(cleanup, "adapter", node, "shop")).server.io.close();
  await node.restart();
  const unnamed = await startApplication(cleanup, "adapter", node, "");
  for (const key of ["shop", "other"]) await withRedisEmitter(node, key, (emitter) => emitter.to("user:7").emit(key));
  assert.deepEqual(await eventNames(node, [unnamed]), ["other"]);
});

check("an adapter changes nothing for the node's own clients", async (cleanup) => {
  const node = await startNode(atExit, "", BACKPLANE);
  const application = await startApplication(cleanup, "adapter", node, "");
  const { io } = application.server;
  const { sessionID } = await node.api("POST", "/sessions", { userId: "7" });
  const own = connect(node.url, { auth: { userId: "7", sessionID }, transports: ["websocket"] });
  cleanup(() => own.close());
  const news = collect(own, "news");
  assert.equal((await own.emitWithAck("subscribe:trades")).ok, true);

  for (const target of [io, io.to("user:7"), io.to("trades:7"), io.to(own.id)]) target.emit("news", "adapter");
  io.except(application.socket.id).disconnectSockets();
  assert.deepEqual(await io.except(application.socket.id).timeout(10_000).emitWithAck("news"), []);
  await eventsUntilEnd(application.server, application);
  // Backends reach both, also in the rooms of the node's channels.
  application.socket.join("trades:7");
  await node.api("POST", "/emit", { room: "trades:7", event: "news", data: "backend" });
  await until("the backend's event", () => news.length > 0 && application.received.length > 0);
  assert.deepEqual([news[0][0], application.received], ["backend", [["news", "backend"]]]);
});

await runChecks();
