// Removals while a client's node is paused, or while there is no quorum.
// needs: namespaces, preload, nodes=3
import assert from "node:assert/strict";
import { renameSync, writeFileSync } from "node:fs";
import { idInSlot } from "../../clients/lib/age.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { roomsOf, subscribe } from "../../clients/lib/clients.mjs";
import { createTempDir } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { BROADCAST_SLOT, connectMember, emitNote, emitUntil, startChat, TIMEOUT_MS, waitForDeadPeers, withBroadcastOwnerFirst } from "./support.mjs";

const ROOMS = ["chat:a", "chat:b", "chat:c", "team:a", "score:a"];
const waitForNote = (socket, data) => until(`${data} arrives`, () => socket.notes.includes(data), TIMEOUT_MS);

// Within the grace period, the removals also arrive as late frames.
for (const gracePeriod of ["0s", "60s"]) {
  check(`a paused node applies removals before later events, with a grace period of ${gracePeriod}`, async (defer) => {
    const [node, , paused] = await startChat(defer, { gracePeriod });
    const [ann, eve, banned, invited] = await Promise.all(["ann", "eve", "banned", "invited"].map((it) => connectMember(paused, it, ...ROOMS)));
    await paused.pause();
    await waitForDeadPeers(node, 1);
    for (const room of ROOMS) {
      assert.deepEqual(await node.api("POST", `/rooms/${room}/leave`, { users: ["eve", "invited"] }), { sockets: 0 });
    }
    await node.api("POST", "/users/banned/disconnect");
    for (const room of ROOMS) await emitNote(node, room, `secret of ${room}`);
    await node.api("POST", "/rooms/chat:a/join", { users: ["invited"] });

    paused.child.kill("SIGCONT");
    for (const room of ROOMS.filter((it) => it !== "team:a" || gracePeriod !== "0s")) await waitForNote(ann, `secret of ${room}`);
    await until("the live event or a reconnect", () => ann.notes.includes("secret of team:a") || ann.recoveries.length > 0, TIMEOUT_MS);
    await until("the clients are told", () => eve.connected && new Set(eve.lostRooms).size === ROOMS.length && !banned.active, TIMEOUT_MS);
    assert.deepEqual(await roomsOf(paused, invited), ["chat:a"]);
    await subscribe(eve, "chat", { id: "a" });
    // A new link and its pull must not repeat the removals.
    await node.restart("SIGKILL");
    await emitNote(node, "chat:a", "welcome back");
    for (const socket of [eve, invited]) await waitForNote(socket, "welcome back");
    assert.deepEqual(banned.notes, []);
    // A new member can get a room's events from before its join: "Order" in docs/guarantees.md.
    assert.deepEqual(invited.notes.filter((it) => it !== "secret of chat:a"), ["welcome back"]);
    assert.deepEqual(eve.notes, ["welcome back"]);
  });

  check(`the latest command decides a membership, with a grace period of ${gracePeriod}`, async (defer) => {
    const [a, b, paused] = await startChat(defer, { gracePeriod });
    const [members, removed] = [["inAB", "inBA", "again", "witness"], ["outAB", "outBA", "repeated", "quitter"]];
    const sockets = {};
    for (const user of [...members, ...removed]) sockets[user] = await connectMember(paused, user, user.startsWith("out") ? "chat:b" : "chat:a");
    for (const id of ["repeated", "quitter"]) await subscribe(sockets[id], "team", { id });
    await paused.pause();
    for (const node of [a, b]) await waitForDeadPeers(node, 1);
    const send = (node, command, body, room = "chat:a") => node.api("POST", `/rooms/${room}/${command}`, body);
    for (const [order, first, second] of [["AB", a, b], ["BA", b, a]]) {
      await send(first, "join", { users: [`out${order}`] });
      await send(first, "leave", { users: [`in${order}`] });
      await send(second, "leave", { users: [`out${order}`] });
      await send(second, "join", { users: [`in${order}`] });
    }
    await send(a, "leave", { rooms: ["team:repeated", "team:quitter"], users: ["again"] });
    await send(a, "leave", { users: ["repeated"] }, "team:repeated");
    await send(a, "leave", { rooms: ["team:repeated"] });
    sockets.quitter.emit("unsubscribe:team", { id: "quitter" });
    sockets.again.emit("subscribe:chat", { id: "a" });

    paused.child.kill("SIGCONT");
    for (const [index, node] of [a, b].entries()) {
      await emitUntil(node, "user:witness", index, () => sockets.witness.notes.includes(index));
    }
    await emitNote(a, "chat:a", "last");
    for (const user of members) await waitForNote(sockets[user], "last");
    for (const user of removed) assert.deepEqual(sockets[user].notes, [], user);
  });
}

check("without a quorum, a removal is applied and stored, and names the missing voters", async (defer) => {
  const [node, ...paused] = await withBroadcastOwnerFirst(await startChat(defer, { gracePeriod: "0s" }));
  // The node has all slots of this user, who therefore stays connected to it.
  const eve = idInSlot(BROADCAST_SLOT, "eve");
  const [near, far, other] = await Promise.all([[node, eve], [paused[0], eve], [paused[1], "bob"]].map((it) => connectMember(...it, "team:a")));
  await Promise.all(paused.map((it) => it.pause()));
  await waitForDeadPeers(node, 2);
  const unreachable = paused.map(({ env }) => env.TIDINGS_NODE__NAME);
  assert.deepEqual(await node.api("POST", "/rooms/team:a/leave", { users: [eve] }), { sockets: 1, unreachable });
  assert.deepEqual(await node.api("POST", `/sockets/${other.id}/disconnect`), { sockets: 0, unreachable });
  await until("the near client is removed", () => near.lostRooms.length > 0 || near.recoveries.includes(false), TIMEOUT_MS);
  for (const it of paused) it.child.kill("SIGCONT");
  await until("the far clients are removed", () => far.lostRooms.length > 0 && !other.active, TIMEOUT_MS);
});

check("after an outage in which removals may have expired, that node's clients do not recover", async (defer) => {
  const clock = `${createTempDir("clock-")}/offset`;
  writeFileSync(clock, "+0");
  const [node, other, paused] = await startChat(defer);
  const faketime = { FAKETIME_TIMESTAMP_FILE: clock, FAKETIME_CACHE_DURATION: "0", FAKETIME_DONT_FAKE_MONOTONIC: "1", NO_FAKE_STAT: "1" };
  Object.assign(paused.env, faketime, { LD_PRELOAD: findTool("lib/libfaketimeMT.so.1") });
  await paused.restart("SIGKILL");
  const [ann, eve] = [await connectMember(node, "ann", "chat:a"), await connectMember(paused, "eve", "chat:a", "score:a")];
  await paused.pause();
  for (const it of [node, other]) await waitForDeadPeers(it, 1);
  for (const room of ["chat:a", "score:a"]) await emitNote(node, room, "secret");
  writeFileSync(`${clock}.new`, "+20m");
  renameSync(`${clock}.new`, clock);
  paused.child.kill("SIGCONT");
  await until("the client is back", () => eve.recoveries.length > 0, TIMEOUT_MS);
  assert.deepEqual([eve.recoveries[0], eve.notes, ann.recoveries.includes(false)], [false, [], false]);
});

await runChecks();
