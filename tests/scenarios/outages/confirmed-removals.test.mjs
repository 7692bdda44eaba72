// A removal that was confirmed without a paused node holds there, whatever its channels, its clients or its disk.
// needs: namespaces, nodes=3
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { connectClient as connectToServer, startServer } from "../../clients/adapter/support.mjs";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { roomsOf } from "../../clients/lib/clients.mjs";
import { API_KEY, spawnChild } from "../../clients/lib/node.mjs";
import { cutOff, eraseDisk, openPort } from "../http-api/cluster.mjs";
import { connectMember, emitNote, emitUntil, startChat, startNodes, TIMEOUT_MS, waitForDeadPeers } from "./support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const LIVE_CHANNEL = 'channels.team = { rooms = ["team:{id}"], class = "live", open = true }';
const HOLD_THREAD = fileURLToPath(new URL("../../clients/hold_thread.py", import.meta.url));

async function pauseUntilDead(paused, others) {
  paused.child.kill("SIGSTOP");
  for (const node of others) await waitForDeadPeers(node, 1);
}

/** Makes a node's disk seem to hang. Its probe of the disk hangs on a FIFO, or the node would restart itself. */
async function stallDisk(defer, node) {
  execFileSync("mkfifo", [`${node.home}/data/store/probe`]);
  const holder = spawnChild("python3", [HOLD_THREAD, node.child.pid, "tidings-store"], { stdio: ["pipe", "pipe", "inherit"] });
  defer(() => holder.kill("SIGKILL"));
  await once(holder.stdout, "data");
}

for (const [name, config, size] of [
  ["without a recoverable channel", "", "3"],
  ["without recovery", 'recovery.window = "0s"', "3"],
  ["at a node that has left the roster", "", "1"],
]) {
  check(`a removal holds ${name}`, async (defer) => {
    const [node, other, paused] = await startNodes(defer, `${LIVE_CHANNEL}\n${config}`, { gracePeriod: "0s" });
    for (const it of size === "3" ? [] : [node, other, paused]) {
      it.env.TIDINGS_CLUSTER__SIZE = size;
      await it.restart();
      await it.waitForPeers(2);
    }
    await until("all nodes are voters", async () => (await node.api("GET", "/cluster/slots")).counted.length === 3, TIMEOUT_MS, 200);
    const [ann, eve, banned, invited] = await Promise.all(["ann", "eve", "banned", "invited"].map((it) => connectMember(paused, it, "team:a")));
    await pauseUntilDead(paused, [node, other]);
    if (size === "1") await until("the roster shrinks", async () => (await node.metric("cluster_missing_nodes")) === 0, TIMEOUT_MS, 200);
    assert.deepEqual(await node.api("POST", "/rooms/team:a/leave", { users: ["eve", "invited"] }), { sockets: 0 });
    assert.deepEqual(await node.api("POST", "/users/banned/disconnect"), { sockets: 0 });
    await node.api("POST", "/rooms/team:a/join", { users: ["invited"] });
    paused.child.kill("SIGCONT");
    await emitUntil(node, "team:a", "secret", () => ann.notes.length > 0 && invited.notes.length > 0);
    await emitUntil(node, "user:eve", "end", () => eve.notes.includes("end"));
    assert.deepEqual([eve.notes.includes("secret"), eve.lostRooms, banned.notes, banned.active], [false, ["team:a"], [], false]);
  });
}

check("a removal holds for a linked server's clients", async (defer) => {
  const [node, other, paused] = await startNodes(defer, LIVE_CHANNEL + '\nnamespaces = [{ name = "/", linked = true }]\nauth.mode = "backend"', { gracePeriod: "0s" });
  const server = await startServer(defer, "server", { tidings: paused.privateUrl });
  await server.linked;
  const connect = async (room) => {
    const peer = await connectToServer(defer, server);
    await peer.socket.join(room);
    await until("the node has the room", async () => (await paused.api("GET", `/sockets/${peer.socket.id}`)).rooms.some((it) => it.endsWith(room)));
    return Object.assign(peer, { has: (data) => peer.received.some(([, it]) => it === data) });
  };
  const [ann, eve, bob, numbered] = await Promise.all(["plan", "plan", 42, 42].map(connect));
  await pauseUntilDead(paused, [node, other]);
  assert.deepEqual(await node.api("POST", "/rooms/plan/leave", { sockets: [eve.socket.id] }), { sockets: 0 });
  assert.deepEqual(await node.api("POST", "/rooms/42/leave", { sockets: [numbered.socket.id] }), { sockets: 0 });
  paused.child.kill("SIGCONT");
  for (const [room, member, removed] of [["plan", ann, eve], ["42", bob, numbered]]) {
    await emitUntil(node, room, "secret", () => member.has("secret"));
    await emitUntil(node, removed.socket.id, "end", () => removed.has("end"));
    assert.equal(removed.has("secret"), false, room);
    await until("the server is told", () => removed.socket.rooms.size === 1);
  }
});

check("a node that cannot read its removals disconnects its clients, and its peers keep theirs", async (defer) => {
  const [node, other, stalled] = await startChat(defer, { gracePeriod: "0s" });
  const [ann, eve] = [await connectMember(node, "ann", "team:a"), await connectMember(stalled, "eve", "team:a")];
  eve.io.reconnection(false);
  await stallDisk(defer, stalled);
  const repair = cutOff(stalled);
  for (const [it, count] of [[node, 1], [other, 1], [stalled, 2]]) await waitForDeadPeers(it, count);
  assert.deepEqual(await node.api("POST", "/rooms/team:a/leave", { users: ["eve"] }), { sockets: 0 });
  repair();
  await emitUntil(node, "team:a", "secret", () => !eve.connected || eve.notes.length > 0);
  assert.deepEqual(eve.notes, []);

  // The peer holds the stalled node's events while it tries to fetch that node's removals.
  await emitUntil(stalled, "team:a", "from the stalled node", () => ann.notes.includes("from the stalled node"));
  await until("the peer has turned to the third node", () => node.log.includes("took them from the other nodes"));
  await emitNote(node, "team:a", "end");
  await until("the last note arrives", () => ann.notes.includes("end"));
  assert.deepEqual(ann.recoveries, []);
});

check("unconfirmed calls at a cut-off node do not undo later ones when it returns", async (defer) => {
  const [node, other, called] = await startChat(defer, { gracePeriod: "10m" });
  const [ann, eve] = [await connectMember(node, "ann", "team:a", "team:b"), await connectMember(node, "eve")];
  const send = (to, action, room, user) => to.api("POST", `/rooms/${room}/${action}`, { users: [user] });
  const repair = cutOff(called);
  // Before the node has noticed, and afterwards.
  for (const room of ["team:a", "team:b"]) {
    const responses = await Promise.all([send(called, "join", room, "eve"), send(called, "leave", room, "ann")]);
    assert.deepEqual(responses.map(({ unreachable }) => unreachable), Array(2).fill(["node-0", "node-1"]));
    for (const it of [node, other]) await waitForDeadPeers(it, 1);
    for (const [action, user] of [["join", "eve"], ["leave", "ann"], ["leave", "eve"], ["join", "ann"]]) {
      assert.deepEqual(await send(node, action, room, user), { sockets: 1 });
    }
    await waitForDeadPeers(called, 2);
  }
  await called.emit(eve.id, "held");
  repair();
  await until("the held frames have arrived", () => eve.notes.includes("held"), TIMEOUT_MS);
  assert.deepEqual([await roomsOf(node, ann), await roomsOf(node, eve)], [["team:a", "team:b"], []]);
});

check("a repeated logout is not found only once it is confirmed", async (defer) => {
  const [node, ...paused] = await startChat(defer);
  const path = `/api/v1/sessions/${(await node.session("eve")).sessionID}`;
  await Promise.all(paused.map((it) => it.pause()));
  await waitForDeadPeers(node, 2);
  for (const attempt of ["first", "second"]) {
    const response = await node.request("DELETE", path);
    assert.deepEqual([response.status, await response.json()], [200, { unreachable: ["node-1", "node-2"] }], attempt);
  }
  assert.equal((await node.request("GET", "/api/v1/sockets/malformed")).status, 404);
  for (const it of paused) it.child.kill("SIGCONT");
  await until("the logout is confirmed", async () => (await node.request("DELETE", path)).status === 404, TIMEOUT_MS, 200);
  assert.equal((await paused[0].request("GET", path)).status, 404);
});

check("the command line calls no user missing at a node that has not joined", async (defer) => {
  const [node, ...others] = await startChat(defer);
  assert.equal((await node.run(["user", "add", "dora", "--password-stdin"], "a-long-password\n")).code, 0);
  await node.stop("SIGKILL");
  eraseDisk(node);
  cutOff(node);
  node.env.TIDINGS_CLUSTER__SEEDS = others.map(({ addresses }) => addresses.cluster).join();
  await openPort(node);
  await until("the admin socket responds", async () => (await node.run(["cluster", "status"])).code === 0, TIMEOUT_MS, 200);
  assert.match((await node.run(["user", "remove", "dora"])).stderr, /cannot tell/);
});

check("disconnecting a socket spares the members of a room with its name", async (defer) => {
  const [node, other] = await startChat(defer);
  const [ann, eve] = await Promise.all(["ann", "eve"].map((it) => connectMember(other, it)));
  const { id } = eve;
  for (const room of [id, "lobby"]) await node.api("POST", `/rooms/${room}/join`, { users: ["ann"] });
  assert.deepEqual(await node.api("POST", `/sockets/${id}/disconnect`), { sockets: 1 });
  for (const room of [id, "lobby"]) assert.equal((await node.request("POST", `/api/v1/sockets/${room}/disconnect`)).status, 404);
  await emitUntil(node, "lobby", "end", () => ann.notes.length > 0);
});

await runChecks({ deadlineMs: 3 * TIMEOUT_MS });
