// A removal that was confirmed without a paused node holds there, whatever its channels, its clients or its disk.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { connectClient as connectToServer, startServer } from "../adapter/support.mjs";
import { check, once, runChecks, until } from "../lib/check.mjs";
import { API_KEY, spawnChild } from "../lib/node.mjs";
import { connectMember, emitNote, startChat, startNodes, TIMEOUT_MS, waitForDeadPeers } from "./support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const LIVE_CHANNEL = 'channels.team = { rooms = ["team:{id}"] }';
const HOLD_THREAD = fileURLToPath(new URL("../hold_thread.py", import.meta.url));

async function pauseUntilDead(paused, others) {
  paused.child.kill("SIGSTOP");
  for (const node of others) await waitForDeadPeers(node, 1);
}

/** Emits a live note until `hasArrived`, because a node's first events after an outage can be lost. */
function emitUntil(node, room, data, hasArrived) {
  return until(`${data} arrives`, () => node.emit(room, data).then(hasArrived), TIMEOUT_MS, 200);
}

/** Makes a node's disk seem to hang. Its probe of the disk hangs on a FIFO, or the node would restart itself. */
async function stallDisk(defer, node) {
  execFileSync("mkfifo", [`${node.home}/data/store/probe`]);
  const holder = spawnChild("python3", [HOLD_THREAD, node.child.pid, "tidings-store"], { stdio: ["pipe", "pipe", "inherit"] });
  defer(() => holder.kill("SIGKILL"));
  await once(holder.stdout, "data");
}

for (const [name, config] of [["without a recoverable channel", ""], ["without recovery", 'recovery.window = "0s"']]) {
  check(`a removal holds ${name}`, async (defer) => {
    const [node, other, paused] = await startNodes(defer, `${LIVE_CHANNEL}\n${config}`, { gracePeriod: "0s" });
    const [ann, eve, banned, invited] = await Promise.all(["ann", "eve", "banned", "invited"].map((it) => connectMember(paused, it, "team:a")));
    await pauseUntilDead(paused, [node, other]);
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
  const [node, other, paused] = await startChat(defer, { gracePeriod: "0s" });
  const [ann, eve] = [await connectMember(node, "ann", "team:a"), await connectMember(paused, "eve", "team:a")];
  eve.io.reconnection(false);
  await stallDisk(defer, paused);
  await pauseUntilDead(paused, [node, other]);
  assert.deepEqual(await node.api("POST", "/rooms/team:a/leave", { users: ["eve"] }), { sockets: 0 });
  paused.child.kill("SIGCONT");
  await emitUntil(node, "team:a", "secret", () => !eve.connected || eve.notes.length > 0);
  assert.deepEqual(eve.notes, []);

  await until("the peer gives up on the stalled node", () => /timed out fetching/.test(node.log), TIMEOUT_MS);
  await emitNote(node, "team:a", "end");
  await until("the last note arrives", () => ann.notes.includes("end"));
  assert.deepEqual(ann.recoveries, []);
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
  for (const it of paused) it.child.kill("SIGCONT");
  await until("the logout is confirmed", async () => (await node.request("DELETE", path)).status === 404, TIMEOUT_MS, 200);
  assert.equal((await paused[0].request("GET", path)).status, 404);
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

await runChecks({ concurrency: 3, deadlineMs: 3 * TIMEOUT_MS });
