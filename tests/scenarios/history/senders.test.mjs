// The recoverable events of a linked server whose link breaks, whose node stops, or whose nodes are far apart.
// needs: nodes=3
import assert from "node:assert/strict";
import { startUnevenNetwork } from "../../clients/lib/delayed-network.mjs";
import { startServer, startTap, WAYS } from "../../clients/adapter/support.mjs";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, Node, startCluster, startNode } from "../../clients/lib/node.mjs";
import { CHAT, Member, range } from "../../clients/lib/member.mjs";

const FAILOVER_MS = 30_000;
process.env.TIDINGS_API_KEY = API_KEY;

async function link(defer, way, ...tidings) {
  const server = await startServer(defer, way, { tidings });
  await server.linked;
  return server;
}

async function startDistantCluster(defer, config) {
  const nodes = range(3).map(() => new Node(defer, config, { hasFixedPorts: true }));
  const advertised = await startUnevenNetwork(defer, nodes);
  for (const [index, node] of nodes.entries()) {
    node.joinCluster(index, []);
    Object.assign(node.env, { TIDINGS_CLUSTER__SEEDS: advertised.join(), TIDINGS_CLUSTER__ADVERTISE: advertised[index], TIDINGS_CLUSTER__SIZE: "3" });
  }
  await Promise.all(nodes.map(async (node) => (await (await node.start()).waitUntilReady()).waitForPeers(2)));
  return nodes;
}

for (const way of WAYS) {
  check(`${way}: a broken link loses no recoverable event, and repeats no live part`, async (defer) => {
    const node = await startNode(defer, CHAT);
    const [member, bystander] = await Promise.all([Member.start(defer, node, "a"), Member.start(defer, node)]);
    const tap = await startTap(defer, node.privateUrl);
    const { io } = await link(defer, way, tap.url);
    const emit = (data) => io.to(["chat:a", bystander.socket.id]).emit("note", data);
    tap.holdResponses();
    emit(1);
    await until("the unconfirmed event", () => member.received.length === 1);
    tap.cut();
    emit(2);
    await until("the resent event", () => member.received.includes(2));
    assert.deepEqual([await member.notes(), await bystander.notes()], [[1, 2], [1]]);
  });

  check(`${way}: an event is resent only if the removal before it has taken effect`, async (defer) => {
    const node = await startNode(defer, CHAT);
    const [ann, tap] = [await Member.start(defer, node, "a", "b"), await startTap(defer, node.privateUrl)];
    const { io, errors } = await link(defer, way, tap.url);
    const bytes = Buffer.from("public");
    tap.cut();
    io.socketsLeave("chat:a");
    io.to("chat:a").emit("note", "secret");
    io.to("chat:b").emit("note", bytes);
    bytes.fill(0);
    await until("the resent event", () => ann.received.length > 0);
    assert.deepEqual(ann.received.map(String), ["public"]);
    assert.match(errors.join(), /gave up on 1 recoverable/);
  });

  check(`${way}: rejected and unconfirmed events are reported`, async (defer) => {
    const node = await startNode(defer, CHAT);
    const tap = await startTap(defer, node.privateUrl);
    const { io, errors } = await link(defer, way, tap.url);
    for (const data of ["x".repeat(9e6), "y".repeat(9e6), "small"]) io.to("chat:a").emit("note", data);
    await until("both rejections", () => errors.filter((it) => /chat:a.*too large/.test(it)).length === 2);
    const stored = await until("the small event", async () => (await node.api("GET", "/rooms/chat:a/history")).events[0]);
    assert.deepEqual(stored.except, []);
    tap.cut();
    for (const data of Array(6).fill("x".repeat(4 << 20))) io.to("chat:a").emit("note", data);
    await until(() => `the report in ${errors}`, () => errors.some((it) => it.includes("gave up on 2 recoverable")));
  });
}

check("events survive the node that hangs with them, and its return", async (defer) => {
  const nodes = await startCluster(defer, 3, CHAT);
  const standby = Object.assign(await startTap(defer, nodes[1].privateUrl), { isOpen: false });
  const { io, events, errors } = await link(defer, "adapter", nodes[0].privateUrl, standby.url);
  const links = collect(events, "linked");
  standby.isOpen = true;
  await until("the second link", () => links.length > 0);
  const stored = async () => (await (await nodes[1].request("GET", "/api/v1/rooms/chat:a/history")).json()).events?.map(({ args }) => args[0]);
  await until("the room has an owner", stored, FAILOVER_MS);
  await nodes[0].pause();
  for (const data of range(20)) io.to("chat:a").emit("note", data);
  await until("all are stored", async () => (await stored())?.length === 20, FAILOVER_MS);
  nodes[0].child.kill("SIGCONT");
  await until("the node has read its link", async () => (await nodes[0].metric("emit_keep_seconds_count")) === 20, FAILOVER_MS);
  assert.deepEqual(await until("the history", stored, FAILOVER_MS), range(20));
  assert.deepEqual(errors.filter((it) => it.includes("recoverable")), []);
});

check("a sender that is behind appends early, and keeps the order of each room", async (defer) => {
  const [node] = await startDistantCluster(defer, CHAT);
  const [ann, { io }] = [await Member.start(defer, node, "a"), await link(defer, "adapter", node.privateUrl)];
  const send = async (count) => {
    for (const data of range(count)) io.to(data % 2 ? "user:ann" : "chat:a").emit("note", data);
    await until("all events", () => ann.received.length === count, FAILOVER_MS);
    return ann.received.splice(0);
  };
  assert.deepEqual(await send(8), range(8));
  assert.equal(await node.metric("early_appends_total"), 0);
  const byRoom = (events) => events.toSorted((a, b) => (a % 2) - (b % 2));
  assert.deepEqual(byRoom(await send(1000)), byRoom(range(1000)));
  assert.ok((await node.metric("early_appends_total")) > 400);
});

check("a backlog is reported, and becomes a gap if a drain cannot store it", async (defer) => {
  const [node, other] = await startDistantCluster(defer, `drain = { deadline = "12s", spread = "1s" }\n${CHAT}\nmax_entries = 5000`);
  const [ann, { io }] = [await Member.start(defer, other, "a"), await link(defer, "adapter", node.privateUrl)];
  const { offset } = await node.emit("chat:a", "start");
  const readHistory = (query) => other.api("GET", `/rooms/chat:a/history?${query}`);
  assert.equal((await readHistory(`after=${offset}`)).complete, true);
  // The order within a room stays exact, so each pair takes a round trip.
  for (const data of range(1700)) [io, io.volatile].forEach((it) => it.to("chat:a").emit("note", data));
  await until("the health reason", async () => (await node.metric('health_reason{reason="sender_backlog"}')) === 1, FAILOVER_MS);
  node.child.kill();
  await until("the client is told", () => !ann.socket.connected, FAILOVER_MS);
  await until("the node exits", () => node.child.exitCode === 1, FAILOVER_MS);
  assert.equal(await ann.connect(), false);
  assert.doesNotMatch(node.log, /hand-over incomplete/);
  const newest = await readHistory("order=newest&limit=1");
  assert.equal(newest.complete, false);
  assert.equal((await readHistory(`after=${newest.events[0].offset}`)).complete, false);
  assert.equal((await readHistory(`after=${offset}&limit=1`)).complete, true);
});

check("events that arrive during an unsubscribe are not repeated through another room", async (defer) => {
  const [node, other] = await startDistantCluster(defer, CHAT);
  for (const round of range(8)) {
    // The last two names have the same slot.
    const ids = round < 4 ? [`item${round}`, `all${round}`] : ["a-90", "b-90"];
    const [ann, emits] = [await Member.start(defer, other, ...ids), []];
    const timer = setInterval(() => emits.push(node.api("POST", "/emit", { rooms: ids.map((id) => `chat:${id}`), event: "note", data: emits.length })), 5);
    defer(() => clearInterval(timer));
    await until("the first events", () => ann.received.length > 0);
    await ann.request("unsubscribe", ids[0]);
    clearInterval(timer);
    assert.equal(await ann.connect(), true);
    await Promise.all(emits);
    await until("all events", () => new Set(ann.received).size === emits.length);
    assert.equal((await ann.notes()).length, emits.length);
  }
});

check("the value of a rejoined room follows the notice of its loss", async (defer) => {
  const [node, other] = await startDistantCluster(defer, `${CHAT}\n[channels.score]\nrooms = ["score:{id}"]\nopen = true\nclass = "conflated"`);
  const { io } = await link(defer, "adapter", node.privateUrl);
  for (const id of range(10)) {
    const [{ socket }, names] = [await Member.start(defer, other), []];
    socket.onAny((name) => names.push(name));
    await node.emit(`score:${id}`, id);
    for (const command of ["socketsJoin", "socketsLeave", "socketsJoin"]) io.in(socket.id)[command](`score:${id}`);
    await until(() => `a value after the notice: ${names}`, () => names.join().endsWith("rooms:lost,note"));
  }
});

// Encoding the large events blocks this process, which would use up the timeouts of concurrent checks.
await runChecks({ isSerial: true });
