// A hook that is added to a channel decides on the channel's current members too.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { EventSource } from "eventsource";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, roomsOf, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const TIMEOUT_MS = 30_000;
const CHANNELS = `
  channels.doc = { rooms = ["doc:{id}"], open = true, class = "recoverable" }
  channels.news = { rooms = ["news"], class = "recoverable" }
  ${JWT_CONFIG}`;
const ADMIN_UI = {
  TIDINGS_ADMIN_UI__ENABLED: "true",
  TIDINGS_ADMIN_UI__PASSWORD_HASH: "$argon2id$v=19$m=19456,t=2,p=1$F5q9Xnt2UzwX2Y1TIjcGsQ$Xw7l60MPAebJEUO7GV8JLfL3it13xL2wR+hk9HaAhX0",
};

/** Starts a node whose hook gets `events`. After `addGuard`, it also gets `guard`, for which it refuses Eve. */
async function startWithLaterGuard(defer, events, guard, env) {
  const url = await serveJson(defer, (_, body) => {
    const decide = ({ id, event, user }) => ({ id, refuse: event === guard && user === "eve" ? { code: "forbidden" } : undefined });
    return [200, { results: JSON.parse(body).events.map(decide) }];
  });
  const config = (listed) => `hooks = [{ url = "${url}", events = ${JSON.stringify(listed)}, secret = "the secret of a hook in a test" }]${CHANNELS}`;
  const node = await startNode(defer, config(events), { hasFixedPorts: true, env });
  const addGuard = () => {
    writeFileSync(join(node.home, "tidings.toml"), config([...events, guard]));
    return node.restart();
  };
  return { node, addGuard };
}

for (const [earlier, guard] of [["order", "subscribe:doc"], ["order", "snapshot:doc"], ["snapshot:doc", "subscribe:doc"]]) {
  check(`members do not recover past ${guard}, which is added beside ${earlier}`, async (defer) => {
    const { node, addGuard } = await startWithLaterGuard(defer, [earlier], guard);
    const sockets = await Promise.all(["ann", "eve", "reader", "invited"].map((sub) => connectClient(node, hs256({ sub }))));
    const [ann, eve, reader, invited] = sockets;
    for (const socket of [ann, eve]) assert.deepEqual(await subscribe(socket, "doc", { id: "a" }), ["a"]);
    await subscribe(reader, "news");
    await node.api("POST", "/rooms/doc:a/join", { users: ["invited"] });

    await addGuard();
    await until("the clients are offline", () => sockets.every((it) => !it.connected), TIMEOUT_MS);
    await node.emit("doc:a", "missed");
    for (const socket of sockets) assert.equal(await reconnect(node, socket), "connected");
    assert.deepEqual(sockets.map((it) => it.recovered), [false, false, true, true]);
    assert.equal(await node.metric('recoveries_total{outcome="failed",reason="hook_added"}'), 2);
    assert.deepEqual([await subscribe(ann, "doc", { id: "a" }), await subscribe(eve, "doc", { id: "a" })], [["a"], "forbidden"]);
    assert.deepEqual([await roomsOf(node, eve), eve.notes, await roomsOf(node, invited)], [[], [], ["doc:a"]]);

    await takeOffline(node, ann);
    await node.emit("doc:a", "replayed");
    await reconnect(node, ann);
    assert.ok(ann.recovered, "an admitted member recovers");
    await until("the replay arrives", () => ann.notes.includes("replayed"), TIMEOUT_MS);
  });
}

check("an event stream does not resume past a new hook, also at a node with the Admin UI", async (defer) => {
  const { node, addGuard } = await startWithLaterGuard(defer, ["order"], "subscribe:doc", ADMIN_UI);
  const source = new EventSource(`${node.url}/events?format=raw&token=${(await node.session("eve")).sessionID}&subscribe=doc&doc.id=a`);
  defer(() => source.close());
  const [connects, notes, errors] = ["tidings:connect", "note", "error"].map((type) => {
    const events = [];
    source.addEventListener(type, (event) => events.push(event));
    return events;
  });
  await until("the stream is open", () => connects.length === 1, TIMEOUT_MS);
  await node.emit("doc:a", "permitted");
  await until("the event arrives", () => notes.length === 1, TIMEOUT_MS);

  await addGuard();
  await node.emit("doc:a", "missed");
  await until("the stream is refused", () => errors.some(({ code }) => code === 403), TIMEOUT_MS);
  assert.deepEqual(notes.map(({ data }) => data), ["permitted"]);
});

await runChecks();
