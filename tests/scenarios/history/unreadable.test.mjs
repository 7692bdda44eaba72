// An event that the real client's parser rejects does not trap it in a loop of recoveries.
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import * as parser from "socket.io-parser";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const [node] = await startCluster(atExit, 1, `${JWT_CONFIG}
[channels.album]
rooms = ["album:{id}"]
open = true
class = "recoverable"
`, { env: { TIDINGS_LISTEN__REDIS: "127.0.0.1:0" } });
const redis = new Redis(node.emitterUrl, { retryStrategy: null, enableReadyCheck: false });
atExit(() => redis.disconnect());

async function emitPictures(room) {
  const pictures = Array.from({ length: 11 }, () => Buffer.from("picture"));
  await new Promise((resolve) => {
    new Emitter({ publish: (...args) => resolve(redis.publish(...args)) }).to(room).emit("note", pictures);
  });
}

check("a client that keeps stopping at an event starts afresh", async (defer) => {
  const socket = await connectClient(node, hs256({ sub: "ann" }), { reconnection: true, reconnectionDelay: 10 });
  defer(() => socket.disconnect());
  await subscribe(socket, "album", { id: "a" });
  const recoveries = [];
  socket.on("connect", () => recoveries.push(socket.recovered));
  await emitPictures("album:a");
  await until("the recovery fails", () => recoveries.includes(false));
  await subscribe(socket, "album", { id: "a" });
  await node.emit("album:a", "later");
  await until("the next event", () => socket.notes.includes("later"));
  assert.match(node.log, /more than 10 binary attachments/);
  assert.match(await (await node.request("GET", "/metrics")).text(), /unreadable_event"} 1/);
});

check("a client that can read such events keeps recovering", async () => {
  class Decoder extends parser.Decoder {
    constructor() {
      super({ maxAttachments: 20 });
    }
  }
  const socket = await connectClient(node, hs256({ sub: "bob" }), { parser: { ...parser, Decoder } });
  await subscribe(socket, "album", { id: "b" });
  for (let count = 1; count <= 4; count++) {
    await takeOffline(node, socket);
    await emitPictures("album:b");
    await reconnect(node, socket);
    assert.ok(socket.recovered);
    await until("the missed event", () => socket.notes.length === count);
  }
});

await runChecks();
