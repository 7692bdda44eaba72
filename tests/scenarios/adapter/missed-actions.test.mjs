// A server that holds clients catches up on the backends' actions when it links again.
// needs: namespaces, cores=2
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { rmSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { Emitter } from "@socket.io/redis-emitter";
import { Redis } from "ioredis";
import { connectClient, roundTrip, startPair, startServer, startTap } from "../../clients/adapter/support.mjs";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, BACKPLANE, startNode } from "../../clients/lib/node.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const LIVE_ONLY = 'channels.team = { rooms = ["team:{id}"], class = "live", open = true }';
const HOLD_THREAD = fileURLToPath(new URL("../../clients/hold_thread.py", import.meta.url));

/** Starts an adapter whose link can be cut, with one client in the room `plan` for each name. */
async function start(defer, names) {
  const node = await startNode(defer, LIVE_ONLY, BACKPLANE);
  const tap = await startTap(defer, node.privateUrl);
  const server = await startServer(defer, "adapter", { tidings: tap.url });
  await server.linked;
  const connect = async (name) => {
    const member = await connectClient(defer, server);
    member.socket.join(["plan", name]);
    return member;
  };
  const cut = async () => {
    const errorCount = server.errors.length;
    tap.isOpen = false;
    tap.cut();
    await until("the server notices", () => server.errors.length > errorCount);
  };
  const relink = () => {
    tap.isOpen = true;
    return new Promise((resolve) => server.events.once("linked", resolve));
  };
  const members = Object.fromEntries(await Promise.all(names.map(async (name) => [name, await connect(name)])));
  const call = async (action, room, selected) => assert.equal((await node.api("POST", `/rooms/${room}/${action}`, { rooms: [selected] })).unreachable, undefined);
  return { node, server, members, connect, cut, relink, call };
}

const namesIn = (members, room) => Object.keys(members).filter((name) => members[name].socket.rooms.has(room));

for (const [outage, interrupt] of Object.entries({
  "its link broke": () => {},
  "its node crashed": (node) => node.restart("SIGKILL"),
  "its node lost its disk": async (node) => {
    await node.stop("SIGKILL");
    rmSync(`${node.home}/data`, { recursive: true });
    await (await node.start()).waitUntilReady();
  },
})) {
  check(`missed actions precede later events after ${outage}`, async (defer) => {
    const { node, members, cut, relink, call } = await start(defer, ["ann", "eve", "banned", "exempt", "invited"]);
    const redis = new Redis(node.emitterUrl, { lazyConnect: true });
    defer(() => redis.disconnect());
    members.invited.socket.leave("plan");
    members.exempt.socket.join("banned");
    await cut();
    await interrupt(node);
    await call("leave", "plan", "eve");
    await call("join", "plan", "invited");
    await redis.connect();
    new Emitter(redis).in("banned").except("exempt").disconnectSockets();
    await redis.ping();

    const linked = relink();
    await until("an event arrives", () => node.emit("plan", "secret").then(() => members.ann.received.length > 0), 10_000, 0);
    await linked;
    await node.emit("eve", "end");
    await until("the last event arrives", () => members.eve.received.length > 0);
    assert.deepEqual(namesIn(members, "plan"), ["ann", "exempt", "invited"]);
    assert.deepEqual([members.eve.received, members.banned.received, members.banned.client.connected], [[["note", "end"]], [], false]);
  });
}

check("a removal by user reaches the members of that user's room", async (defer) => {
  const { node, members, cut, relink } = await start(defer, ["user:ann", "user:bob", "user:eve"]);
  const remove = (user) => node.api("POST", "/rooms/plan/leave", { users: [user] });
  const { sockets, unreachable } = await remove("bob");
  assert.deepEqual({ sockets, unreachable }, { sockets: 1, unreachable: undefined });
  await cut();
  await remove("eve");
  await relink();
  assert.deepEqual(namesIn(members, "plan"), ["user:ann"]);
});

check("catching up undoes no later change", async (defer) => {
  const { members, connect, cut, relink, call } = await start(defer, ["rejoined", "readded", "ejected", "returned"]);
  await call("leave", "plan", "rejoined");
  members.rejoined.socket.join("plan");
  await call("join", "staff", "ejected");
  members.ejected.socket.leave("staff");
  await cut();
  await call("leave", "plan", "readded");
  await call("join", "plan", "readded");
  await call("leave", "plan", "returned");
  await call("leave", "plan", "newcomer");
  // The server sees a missed action's time as later by the delay of its link.
  const issuedAt = performance.now();
  await until("the calls are well in the past", () => performance.now() > issuedAt + 1000);
  members.returned.socket.leave("plan");
  members.returned.socket.join("plan");
  members.newcomer = await connect("newcomer");
  for (let round = 0; round < 2; round += 1) {
    await relink();
    assert.deepEqual([namesIn(members, "plan"), namesIn(members, "staff")], [Object.keys(members), []]);
    await cut();
  }
});

check("clients reconnect if the node cannot read what they have missed", async (defer) => {
  const { node, server, members, cut, relink } = await start(defer, ["ann"]);
  await cut();
  const holder = spawn("python3", [HOLD_THREAD, node.child.pid, "tidings-store"], { stdio: ["pipe", "pipe", "inherit"] });
  defer(() => holder.kill("SIGKILL"));
  await once(holder.stdout, "data");
  void relink();
  assert.equal((await once(members.ann.client, "disconnect", 30_000))[0], "transport close");
  assert.match(server.errors.at(-1), /which removals this server has missed/);
});

check("a server is told that another has missed its removal", async (defer) => {
  const node = await startNode(defer, "", BACKPLANE);
  const tap = await startTap(defer, node.privateUrl);
  const [caller] = await startPair(defer, "adapter", { urls: [node.privateUrl, tap.url] });
  const waitForServers = (count) => until(`${count} servers`, async () => (await caller.io.of("/").adapter.serverCount()) === count);
  for (const removes of [false, true]) {
    tap.isOpen = false;
    tap.cut();
    await waitForServers(1);
    if (removes) caller.io.socketsLeave("plan");
    await roundTrip(caller);
    tap.isOpen = true;
    await waitForServers(2);
    assert.equal(caller.errors.some((it) => it.includes("has missed a socketsJoin, socketsLeave")), removes);
  }
});

await runChecks();
