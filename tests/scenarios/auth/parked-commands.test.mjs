// Commands that wait for one commit start together, and must still keep their order for an offline client.
// needs: namespaces
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { Emitter } from "@socket.io/redis-emitter";
import { Redis } from "ioredis";
import { check, once, runChecks, sleep } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { range } from "../../clients/lib/member.mjs";
import { spawnChild, startNode } from "../../clients/lib/node.mjs";

const HOLD_THREAD = fileURLToPath(new URL("../../clients/hold_thread.py", import.meta.url));
const CONFIG = `auth.mode = "session"
channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }
channels.team = { rooms = ["team:{id}"], class = "live", open = true }`;

check("a leave does not undo the join that follows it", async (defer) => {
  const node = await startNode(defer, CONFIG, { hasFixedPorts: true });
  const redis = new Redis(node.emitterUrl);
  defer(() => redis.disconnect());
  // Only some pairs would fall into one millisecond.
  for (const round of range(10)) {
    const [user, room] = [`user${round}`, `team:${round}`];
    const socket = await connectClient(node, await node.session(user));
    await subscribe(socket, "team", { id: `${round}` });
    await takeOffline(node, socket);
    const holder = spawnChild("python3", [HOLD_THREAD, node.child.pid, "tidings-store"], { stdio: ["pipe", "pipe", "inherit"] });
    await once(holder.stdout, "data");
    const pipeline = redis.pipeline();
    const emitter = new Emitter(pipeline);
    emitter.to([room, "chat:a"]).emit("note");
    emitter.in(room).socketsLeave(room);
    emitter.in(`user:${user}`).socketsJoin(room);
    const replies = pipeline.exec();
    // The length of the disk's stall, in which the sender finds that no connected client is affected.
    await sleep(100);
    holder.stdin.end("\n");
    await replies;
    assert.equal(await reconnect(node, socket), "connected");
    assert.equal(socket.recovered, false, `round ${round}: the client has recovered without its room`);
  }
});

await runChecks();
