// An action that empties a room also ends the subscriptions to it that still wait for their hook.
// needs: nodes=2
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import { Redis } from "ioredis";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf, subscribe } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startCluster } from "../../clients/lib/node.mjs";

const ACTIONS = {
  "a leave": (members) => members.socketsLeave("doc:a"),
  "a disconnect": (members) => members.disconnectSockets(),
};

for (const [name, act] of Object.entries(ACTIONS)) {
  check(`${name} at another node refuses the room, except to those that it exempts`, async (defer) => {
    const { promise: isReleased, resolve: release } = Promise.withResolvers();
    let askedCount = 0;
    const url = await serveJson(defer, async (_, body) => {
      const { events } = JSON.parse(body);
      askedCount += events.length;
      await isReleased;
      return [200, { results: events.map(({ id }) => ({ id })) }];
    });
    const config = `
      channels.doc = { rooms = ["doc:{id}"], class = "live" }
      hooks = [{ url = "${url}", events = ["subscribe:doc"], timeout = "20s", secret = "the secret of a hook in a test" }]`;
    const [node, other] = await startCluster(defer, 2, config, { hasFixedPorts: true });
    const [eve, exempt, elsewhere] = await Promise.all(["eve", "exempt", "elsewhere"].map(async (it) => connectClient(node, await node.session(it))));
    const replies = [];
    for (const [socket, id] of [[eve, "a"], [exempt, "a"], [elsewhere, "b"]]) {
      replies.push(subscribe(socket, "doc", { id }));
      await until("the hook is asked", () => askedCount === replies.length);
    }
    const redis = new Redis(other.emitterUrl);
    defer(() => redis.disconnect());
    act(new Emitter(redis).in("doc:a").except("user:exempt"));
    await redis.ping();
    release();
    await Promise.all(replies);
    assert.deepEqual(await Promise.all([eve, exempt, elsewhere].map((it) => roomsOf(node, it))), [[], ["doc:a"], ["doc:b"]]);
    assert.deepEqual(await subscribe(eve, "doc", { id: "a" }), ["a"]);
  });
}

await runChecks();
