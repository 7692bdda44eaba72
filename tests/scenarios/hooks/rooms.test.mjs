// A hook learns which rooms are occupied, and who is in them.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe } from "../../clients/lib/clients.mjs";
import { Node, startCluster } from "../../clients/lib/node.mjs";
import { Backend, ROOM_EVENTS } from "../../clients/lib/reports.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { waitUntilSettled } from "../http-api/cluster.mjs";

const TIMEOUT_MS = 60_000;
const CHANNELS = `
  drain.spread = "200ms"
  [channels]
  chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", presence = true }
  quote = { rooms = ["quote:{id}"], guests = true, class = "conflated" }
  online = { rooms = ["user:{user}"], class = "live" }
  ${JWT_CONFIG}`;
const CHAT_EVENTS = ROOM_EVENTS.map((it) => it.replace("*", "chat"));
const pairOf = (channel) => [`room-occupied:${channel}`, `room-empty:${channel}`];

async function start(defer, size, events, channels = CHANNELS) {
  const backend = await new Backend().start(defer, events);
  const nodes = await startCluster(defer, size, backend.config + channels, { hasFixedPorts: true });
  if (size > 1) await waitUntilSettled(nodes);
  const waitFor = (line) => until(() => `${line} is among ${backend.lines}`, () => backend.lines.includes(line), TIMEOUT_MS);
  return { backend, nodes, waitFor };
}

async function enter(node, user, room) {
  const socket = await connectClient(node, user ? hs256({ sub: user }) : {});
  const [channel, id] = room.split(":");
  assert.deepEqual(await subscribe(socket, channel, { id }), [id]);
  return socket;
}

const recover = (node, socket) => until("the client is back", async () => (await reconnect(node, socket)) === "connected", TIMEOUT_MS);

check("a client that unsubscribes from its user's room still gets the events for its user", async (defer) => {
  const { nodes: [node] } = await start(defer, 1, pairOf("online"));
  const ann = await connectClient(node, hs256({ sub: "ann" }));
  await subscribe(ann, "online");
  assert.equal((await ann.emitWithAck("unsubscribe:online", {})).ok, true);
  await ann.emitWithAck("rooms:leave", ["user:ann"]);
  await node.api("POST", "/emit", { user: "ann", event: "note", data: "hello" });
  await until("the note arrives", () => ann.notes.includes("hello"), TIMEOUT_MS);
});

check("three nodes report each change once and in order, but no reload or recovery", async (defer) => {
  const { backend, nodes, waitFor } = await start(defer, 3, CHAT_EVENTS);
  const firstPage = await enter(nodes[1], "ann", "chat:a");
  await waitFor("user-joined chat:a ann");
  const secondPage = await connectClient(nodes[2], hs256({ sub: "ann" }));
  firstPage.close();
  await subscribe(secondPage, "chat", { id: "a" });
  secondPage.io.engine.close();
  await recover(nodes[0], secondPage);
  assert.ok(secondPage.recovered);
  const bob = await enter(nodes[2], "bob", "chat:a");
  await waitFor("user-joined chat:a bob");
  bob.close();
  await waitFor("user-left chat:a bob");
  await enter(nodes[0], "ann", "quote:unlisted");
  await secondPage.emitWithAck("unsubscribe:chat", { id: "a" });
  await waitFor("room-empty chat:a");
  const changes = ["user-joined chat:a ann", "user-joined chat:a bob", "user-left chat:a bob", "user-left chat:a ann"];
  assert.deepEqual(backend.lines, ["room-occupied chat:a", ...changes, "room-empty chat:a"]);
  const { id, seq, ...report } = backend.events[1];
  assert.deepEqual(report, { event: "user-joined:chat", user: "ann", namespace: "/", args: [], room: "chat:a", ack: false });
  assert.ok(seq > backend.events[0].seq && id !== backend.events[0].id);
});

for (const size of [1, 3]) {
  check(`a restart of each of ${size} nodes causes no report`, async (defer) => {
    const { backend, nodes, waitFor } = await start(defer, size, CHAT_EVENTS);
    const ann = await enter(nodes[0], "ann", "chat:a");
    await waitFor("user-joined chat:a ann");
    for (const [index, node] of nodes.entries()) {
      const next = nodes[(index + 1) % size];
      await Promise.all([node.restart(), until("the client is closed", () => !ann.connected, TIMEOUT_MS).then(() => recover(next, ann))]);
      assert.ok(ann.recovered);
      if (size > 1) await waitUntilSettled(nodes);
    }
    ann.close();
    await waitFor("room-empty chat:a");
    assert.deepEqual(backend.lines, ["room-occupied chat:a", "user-joined chat:a ann", "user-left chat:a ann", "room-empty chat:a"]);
  });
}

check("a reporter that stops right after a delayed report leaves nothing to repeat", async (defer) => {
  const { backend, nodes, waitFor } = await start(defer, 3, pairOf("quote"));
  // The node that has run longest reports.
  for (const node of nodes.slice(1)) await node.restart();
  await waitUntilSettled(nodes);
  // The followers' questions fail meanwhile, and become rarer.
  backend.status = 503;
  await enter(nodes[2], "ann", "quote:a");
  await sleep(3500);
  backend.status = 200;
  await waitFor("room-occupied quote:a");
  await nodes[0].stop();
  const bob = await enter(nodes[2], "bob", "quote:b");
  await waitFor("room-occupied quote:b");
  bob.close();
  await waitFor("room-empty quote:b");
  assert.deepEqual(backend.lines, ["room-occupied quote:a", "room-occupied quote:b", "room-empty quote:b"]);
});

check("peers report the end of a socket that they never saw, if its node dies after their return", async (defer) => {
  // With a recoverable channel, a connect would need a quorum.
  const channels = CHANNELS.replace('"recoverable"', '"live"');
  const { backend, nodes: [first, ...others], waitFor } = await start(defer, 3, ["connect", "disconnect"], channels);
  for (const node of others) await node.stop();
  const ann = await connectClient(first, hs256({ sub: "ann" }));
  await waitFor("connect ann");
  backend.status = 503;
  ann.close();
  const attempted = Promise.withResolvers();
  backend.respond = attempted.resolve;
  await Promise.all(others.map(async (it) => (await it.start()).waitUntilReady()));
  await attempted.promise;
  await first.stop("SIGKILL");
  backend.status = 200;
  await waitFor("disconnect ann false");
});

check("a single node reports the rooms that its crash has emptied", async (defer) => {
  const { backend, nodes: [node], waitFor } = await start(defer, 1, [...pairOf("quote"), ...pairOf("online")]);
  await enter(node, null, "quote:of-a-guest");
  await enter(node, "ann", "quote:a");
  await waitFor("room-occupied quote:a");
  assert.deepEqual(backend.rooms, new Set(["quote:of-a-guest", "user:ann", "quote:a"]));
  await node.restart("SIGKILL");
  await enter(node, "bob", "quote:a");
  await Promise.all(["quote:of-a-guest", "user:ann"].map((room) => waitFor(`room-empty ${room}`)));
  assert.deepEqual(backend.rooms, new Set(["user:bob", "quote:a"]));
});

check("the survivor of two nodes reports the other's rooms and sockets", async (defer) => {
  const { backend, nodes, waitFor } = await start(defer, 2, ["disconnect", ...pairOf("quote")]);
  await Promise.all([enter(nodes[0], "ann", "quote:a"), enter(nodes[1], "bob", "quote:b")]);
  await Promise.all([waitFor("room-occupied quote:a"), waitFor("room-occupied quote:b")]);
  await nodes[0].stop("SIGKILL");
  await Promise.all([waitFor("room-empty quote:a"), waitFor("disconnect ann false")]);
  assert.deepEqual(backend.rooms, new Set(["quote:b"]));
});

check("a hook that was down learns the truth, also from a node that has stopped since", async (defer) => {
  const { backend, nodes, waitFor } = await start(defer, 3, pairOf("quote"));
  const ann = await enter(nodes[0], "ann", "quote:a");
  await waitFor("room-occupied quote:a");
  backend.status = 503;
  ann.close();
  await enter(nodes[1], "bob", "quote:b");
  await sleep(Number(process.env.OUTAGE_MS ?? 5000));
  await nodes[0].stop();
  backend.status = 200;
  await Promise.all([waitFor("room-empty quote:a"), waitFor("room-occupied quote:b")]);
  assert.deepEqual(backend.rooms, new Set(["quote:b"]));
});

check("any node lists the occupied rooms, including one whose only page is reloading", async (defer) => {
  const { backend, nodes, waitFor } = await start(defer, 2, [...pairOf("quote"), ...pairOf("online")]);
  const rooms = ["quote:a", "quote:b", "quote:c"];
  const [ann] = await Promise.all(rooms.map((room) => enter(nodes[0], "ann", room)));
  await Promise.all(rooms.map((room) => waitFor(`room-occupied ${room}`)));
  ann.close();
  const followers = await Promise.all(nodes.map((node) => backend.followFromNow(node, "quote")));
  await enter(nodes[1], "ann", "quote:a");
  await enter(nodes[1], "ann", "quote:d");
  await waitFor("room-occupied quote:d");
  for (const follow of followers) assert.deepEqual(follow(), new Set([...rooms, "quote:d"]));
  assert.equal((await nodes[0].request("GET", "/api/v1/channels/chat/occupied")).status, 404);
});

check("a report's result can emit, and a client cannot forge a report", async (defer) => {
  const { backend, nodes: [node] } = await start(defer, 1, ["*", ...pairOf("quote")]);
  const actionsFor = (room) => [{ disconnect: true }, { emit: { room, event: "note", data: "first quote" } }];
  backend.respond = (body) => ({ results: JSON.parse(body).events.map(({ id, room }) => ({ id, do: actionsFor(room) })) });
  const ann = await enter(node, "ann", "quote:a");
  await until("the quote arrives", () => ann.notes.length > 0);
  assert.equal((await ann.emitWithAck("room-empty:quote", {})).error.code, "unknown_event");
  assert.deepEqual(backend.lines, ["room-occupied quote:a"]);
});

check("a refused report is repeated", async (defer) => {
  const { backend, nodes: [node] } = await start(defer, 1, pairOf("quote"));
  backend.respond = (body) => ({ results: JSON.parse(body).events.map(({ id }) => ({ id, refuse: { code: "unavailable" } })) });
  await enter(node, "ann", "quote:a");
  await until("it is repeated", () => backend.lines.length > 1, TIMEOUT_MS);
});

check("an end that has waited for a quorum is reported by nodes that never saw the room", async (defer) => {
  const { nodes: [first, ...others], waitFor } = await start(defer, 3, pairOf("quote"));
  const ann = await enter(first, "ann", "quote:a");
  await waitFor("room-occupied quote:a");
  for (const node of others) await node.stop();
  await ann.emitWithAck("unsubscribe:quote", { id: "a" });
  await Promise.all(others.map(async (it) => (await it.start()).waitUntilReady()));
  await first.stop();
  await waitFor("room-empty quote:a");
});

check("settings that would miss reports are refused", async (defer) => {
  const hookOf = (path, events) => `{ url = "http://127.0.0.1/${path}", events = ${JSON.stringify(events)}, secret = "the secret of a hook in a test" }`;
  const channels = CHANNELS.replace("[channels]", '[channels]\ninbox.rooms = ["user:{user}"]\ninbox.class = "live"');
  for (const [lists, message] of [
    [[["room-occupied:quote"]], /needs "room-empty:quote" in the same hook/],
    [[pairOf("quotes")], /names no channel/],
    [[["user-joined:quote", "user-left:quote"]], /needs a channel with presence = true/],
    [[pairOf("*"), pairOf("quote")], /an earlier hook lists this/],
    [[pairOf("online"), pairOf("inbox")], /follow only one of them/],
  ]) {
    const { code, stderr } = await new Node(defer, `hooks = [${lists.map((it, index) => hookOf(index, it))}]${channels}`).run(["check"]);
    assert.notEqual(code, 0);
    assert.match(stderr, message);
  }
});

await runChecks({ deadlineMs: 4 * TIMEOUT_MS });
