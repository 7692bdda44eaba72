// The subscription limit with backend joins, recoveries and several nodes. tests/models/subscriptions has the random cases.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = `${JWT_CONFIG}
[channels.chat]
rooms = ["chat:{id}"]
open = true
class = "recoverable"
[channels.price]
rooms = ["price:{id}"]
class = "live"
open = true
client_events = ["typing"]`;

const nodes = await startCluster(atExit, 3, CONFIG);
const names = (prefix, count) => Array.from({ length: count }, (_, index) => `${prefix}${index}`);
const connect = (node, sub) => connectClient(node, hs256({ sub }));

async function connectInRooms(node, user, ids) {
  const socket = await connect(node, user);
  assert.deepEqual(await subscribe(socket, "chat", { ids }), ids);
  return socket;
}

/** Returns whether a client recovers, once a node has accepted it. */
async function recovers(node, socket) {
  await until("the client connects", async () => (await reconnect(node, socket)) === "connected", 40_000, 500);
  return socket.recovered;
}

check("rooms from a backend do not count, before or after a recovery", async () => {
  const socket = await connectInRooms(nodes[0], "ann", names("team", 10));
  for (const id of names("team", 60)) await nodes[1].api("POST", `/rooms/chat:${id}/join`, { users: ["ann"] });
  assert.equal((await subscribe(socket, "chat", { ids: [...names("team", 60), ...names("own", 49)] })).length, 109);
  await takeOffline(nodes[0], socket);
  assert.ok(await recovers(nodes[1], socket));
  assert.deepEqual(await subscribe(socket, "chat", { ids: ["x", "y"] }), ["x"]);
});

check("a recovery fails if another device has taken its place, on any node", async () => {
  for (const [index, node] of nodes.slice(0, 2).entries()) {
    const phone = await connectInRooms(nodes[0], `bob${index}`, names("phone", 30));
    await takeOffline(nodes[0], phone);
    await connectInRooms(node, `bob${index}`, names("laptop", 21));
    assert.ok(!(await recovers(nodes[0], phone)));
    assert.equal((await subscribe(phone, "chat", { ids: names("phone", 30) })).length, 29);
  }
  assert.equal(await nodes[0].metric('recoveries_total{outcome="failed",reason="subscription_limit"}'), 2);
});

check("of devices that return to a node together, only those that fit recover", async () => {
  const devices = [];
  for (const prefix of ["a", "b", "c"]) {
    devices.push(await connectInRooms(nodes[1], "cy", names(prefix, 25)));
    await takeOffline(nodes[1], devices.at(-1));
  }
  const results = await Promise.all(devices.map((it) => recovers(nodes[1], it)));
  assert.equal(results.filter(Boolean).length, 2);
});

check("tabs on three nodes share the limit, with lists or with single requests", async () => {
  const counts = [];
  for (const [index, node] of nodes.entries()) {
    const [lists, singles, ids] = [await connect(node, "dee"), await connect(node, "eve"), names(`tab${index}-`, 30)];
    const replies = [await subscribe(lists, "price", { ids }), await Promise.all(ids.map((id) => subscribe(singles, "price", { id })))];
    counts.push(replies.map((it) => [it].flat(2).filter((id) => ids.includes(id)).length));
  }
  // A socket's first room waits for no peer.
  assert.deepEqual(counts, [[30, 30], [20, 20], [0, 1]]);
});

check("a tab that awaits each subscription stops at the limit", async () => {
  await connectInRooms(nodes[0], "gus", names("first", 40));
  const [socket, replies] = [await connect(nodes[1], "gus"), []];
  for (const id of names("second", 20)) replies.push(await subscribe(socket, "price", { id }));
  assert.equal(replies.indexOf("subscription_limit"), 10);
});

check("packets after a list find its rooms joined", async () => {
  const listener = await connect(nodes[0], "hal");
  await subscribe(listener, "price", { id: "b" });
  const typing = once(listener, "typing");
  const socket = await connect(nodes[1], "ida");
  socket.emit("subscribe:price", { ids: ["a", "b"] });
  assert.ok((await socket.emitWithAck("typing", { room: "price:b" })).ok);
  await typing;
});

check("a crash costs no recovery, whatever the other nodes have counted", async () => {
  const phone = await connectInRooms(nodes[2], "fay", names("phone", 20));
  for (const node of nodes.slice(0, 2)) await connectInRooms(node, "fay", names("shared", 30));
  await nodes[2].stop("SIGKILL");
  await until("the phone has noticed", () => !phone.connected);
  assert.ok(await recovers(nodes[0], phone));
});

await runChecks({ isSerial: true });
