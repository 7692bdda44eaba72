// Members of a room see each other's states.
// needs: nodes=3
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe } from "../../clients/lib/clients.mjs";
import { Node, startCluster, startNode } from "../../clients/lib/node.mjs";
import { followPresence } from "../../clients/lib/reports.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const TIMEOUT_MS = 30_000;
const CONFIG = `
  [channels]
  chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", presence = true, presence_state = true }
  hall = { rooms = ["hall:{id}"], open = true, class = "live", presence = true, presence_state = true, presence_interval = "500ms" }
  plain = { rooms = ["plain:{id}"], open = true, class = "live", presence = true }
  ${JWT_CONFIG}`;
const AWAY = { status: "away" };

async function enter(node, user, room) {
  const socket = await connectClient(node, hs256({ sub: user }));
  const [lists, changes, [channel, id]] = [followPresence(socket), collect(socket, "presence:state"), room.split(":")];
  await subscribe(socket, channel, { id });
  await until("the list arrives", () => lists.has(room));
  const statesOf = () => Object.fromEntries(lists.get(room)?.states ?? []);
  return Object.assign(socket, {
    entries: () => changes.flatMap(([{ states }]) => states),
    set: async (state, to = room) => (await socket.emitWithAck("presence:set", { room: to, state })).error?.code ?? "ok",
    sees: (states) => until(() => JSON.stringify([states, statesOf()]), () => isDeepStrictEqual(statesOf(), states), TIMEOUT_MS),
  });
}

for (const room of ["chat:a", "hall:a"]) {
  check(`members, newcomers and the backend get the states of ${room}, until they end`, async (defer) => {
    const nodes = await startCluster(defer, 2, CONFIG);
    const [ann, tab] = [await enter(nodes[0], "ann", room), await enter(nodes[1], "ann", room)];
    assert.deepEqual([await ann.set(AWAY), await tab.set(0)], ["ok", "ok"]);
    const both = { [ann.id]: AWAY, [tab.id]: 0 };
    const { users } = await nodes[1].api("GET", `/rooms/${room}/presence`);
    assert.deepEqual(Object.fromEntries(users[0].connections.map(({ id, state }) => [id, state])), both);
    await Promise.all([ann.sees(both), tab.sees(both)]);
    const { at, ...entry } = tab.entries().find(({ socket }) => socket === ann.id);
    assert.deepEqual(entry, { user: "ann", socket: ann.id, state: AWAY });
    assert.ok(Math.abs(at - Date.now()) < 10 * TIMEOUT_MS);

    const bob = await enter(nodes[1], "bob", room);
    await bob.sees(both);
    assert.deepEqual(bob.entries(), [], "the list has them");
    await tab.set(null);
    await bob.sees({ [ann.id]: AWAY });
    const [channel, id] = room.split(":");
    await ann.emitWithAck(`unsubscribe:${channel}`, { id });
    await subscribe(ann, channel, { id });
    await tab.set(1);
    await bob.sees({ [tab.id]: 1 });
    tab.close();
    await Promise.all([bob.sees({}), ann.sees({})]);
  });
}

check("a state survives a recovery at another node without an event, and a crash", async (defer) => {
  const nodes = await startCluster(defer, 3, CONFIG);
  const [ann, bob] = [await enter(nodes[0], "ann", "chat:a"), await enter(nodes[2], "bob", "chat:a")];
  await ann.set(AWAY);
  const states = { [ann.id]: AWAY };
  await bob.sees(states);
  // Cleo leaves after Ann, so her `presence:leave` shows that the grace period of Ann's state is over.
  const [joins, leaves] = [collect(bob, "presence:join"), collect(bob, "presence:leave")];
  const gone = await enter(nodes[0], "cleo", "chat:a");
  await until("Bob sees Cleo", () => joins.some(([{ user }]) => user === "cleo"), TIMEOUT_MS);
  ann.io.engine.close();
  gone.close();
  await reconnect(nodes[1], ann);
  assert.ok(ann.recovered);
  await until("Cleo has left", () => leaves.length > 0, TIMEOUT_MS);
  assert.deepEqual(leaves, [[{ room: "chat:a", user: "cleo" }]]);
  await ann.sees(states);
  assert.equal(bob.entries().length, 1);

  await nodes[1].stop("SIGKILL");
  await bob.sees({});
  await until("the client is back", async () => (await reconnect(nodes[0], ann)) === "connected", TIMEOUT_MS);
  await bob.sees(states);
});

check("quick changes are merged, and the newest arrives", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const [ann, bob] = [await enter(node, "ann", "hall:a"), await enter(node, "bob", "hall:a")];
  const results = await Promise.all(Array.from({ length: 20 }, (_, index) => ann.set(index)));
  await bob.sees({ [ann.id]: results.lastIndexOf("ok") });
  assert.ok(bob.entries().length < 10, `${bob.entries().length} events`);
});

check("a state's size, rate and room are limited, and it counts as memory", async (defer) => {
  const [ids, largest] = [Array.from({ length: 17 }, (_, index) => String(index)), "x".repeat(1022)];
  const start = async (user, eventsPerMinute) => {
    const node = await startNode(defer, `limits.client_events_per_minute_per_user = ${eventsPerMinute}\n${CONFIG}`);
    const socket = await enter(node, user, "chat:0");
    await subscribe(socket, "chat", { ids });
    await subscribe(socket, "plain", { id: "a" });
    return Object.assign(socket, { memory: () => node.metric('memory_bytes{use="connections"}') });
  };
  const [ann, bob] = [await start("ann", 60_000), await start("bob", 5)];
  // New rooms count as larger for a few seconds, so the baseline is a node with the same rooms, not an earlier reading.
  const stateBytes = async () => (await ann.memory()) - (await bob.memory());
  const countsNoState = async () => Math.abs(await stateBytes()) < largest.length;
  await until("both nodes count the same", countsNoState);

  assert.equal(await ann.set(`${largest}x`), "invalid_params");
  for (const room of ["plain:a", "chat:other", "user:ann", ""]) assert.equal(await ann.set(AWAY, room), "forbidden", room);
  for (const argument of [AWAY, "chat:0", { room: "chat:0", state: Buffer.from("x") }]) {
    assert.equal((await ann.emitWithAck("presence:set", argument)).error.code, "invalid_params");
  }
  for (const id of ids) assert.equal(await ann.set(largest, `chat:${id}`), id === "16" ? "invalid_params" : "ok");
  assert.equal(await ann.set(AWAY), "ok");
  await until("the states are counted", async () => (await stateBytes()) > 15 * 1024);
  for (const id of ids) await ann.set(null, `chat:${id}`);
  await until("their memory is free", countsNoState);

  assert.ok((await Promise.all(ids.map((id) => bob.set(id)))).includes("rate_limited"));
});

check("the setting needs presence", async (defer) => {
  const { stderr } = await new Node(defer, 'channels.a = { rooms = ["a"], presence_state = true }').run(["check"]);
  assert.match(stderr, /presence_state = true: needs presence = true/);
});

await runChecks();
