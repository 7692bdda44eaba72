// What a node does while it lacks a quorum. The simulation and the chaos test cover the end of the wait.
// needs: nodes=3
import assert from "node:assert/strict";
import { idInSlot } from "../../clients/lib/age.mjs";
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { tryLogin } from "../../clients/lib/clients.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { connectMember, emitNote, startChat, TIMEOUT_MS, waitForDeadPeers } from "./support.mjs";

const ROOMS = [..."abcdefghijkl"].map((id) => `chat:${id}`);

/** Tries a login in a namespace without recovery, which needs no slot. */
const tryPlainLogin = (node, auth) => tryLogin({ url: `${node.url}/plain`, defer: node.defer, api: node.api.bind(node) }, auth);

check("the first node back is not ready until it sees a quorum, and its clients recover", async (defer) => {
  const nodes = await startChat(defer);
  const [first, second] = nodes;
  const ann = await connectMember(first, "ann", ...ROOMS);
  await Promise.all(nodes.map((it) => it.stop("SIGKILL")));
  const starting = first.start();
  await until("the log says why the node waits", () => first.log.includes("for a quorum"), TIMEOUT_MS);
  const statusOf = async (...request) => (await first.request(...request)).status;
  assert.deepEqual([await statusOf("GET", "/health/ready"), await statusOf("GET", "/health/live")], [503, 200]);
  assert.equal(await statusOf("POST", "/api/v1/emit", { room: "team:a", event: "note" }), 503);

  await Promise.all([starting, second.start()]);
  await emitNote(second, "chat:a", "after");
  await until("the client is back", () => ann.notes.length > 0, TIMEOUT_MS);
  assert.ok(ann.recoveries.every(Boolean));
});

check("a survivor stays ready, resets no history, and keeps the order of retried batches", async (defer) => {
  const [node, ...paused] = await startChat(defer);
  await waitUntilReplicated([node, ...paused]);
  const ann = await connectMember(node, "ann", ...ROOMS);
  const { slots } = await node.api("GET", "/cluster/slots");
  const bob = await node.session(idInSlot(slots.findLast(({ owned }) => !owned).slot, "bob"));
  await Promise.all(paused.map((it) => it.pause()));
  await waitForDeadPeers(node, 2);
  assert.deepEqual(await Promise.all([tryPlainLogin(node, bob), tryLogin(node, bob)]), [bob.userId, "!unavailable"]);

  // The live events delay the later steps, which therefore time out later.
  const sendSteps = async (room) => {
    const tick = { broadcast: true, event: "tick", volatile: true };
    let emits = [1, 2, 3].flatMap((step) => [{ room, event: "note", data: [room, step], id: `${room} ${step}` }, tick]);
    while (emits.length > 0) {
      const { results } = await node.api("POST", "/emit/batch", emits);
      emits = emits.filter((_, index) => results[index].error);
    }
  };
  const batches = [];
  // Each room is sent twice, as after a lost response.
  for (const room of ROOMS) {
    batches.push(sendSteps(room));
    await sleep(400);
    batches.push(sendSteps(room));
  }
  assert.ok((await node.request("GET", "/health/ready")).ok);
  for (const it of paused) it.child.kill("SIGCONT");
  await Promise.all(batches);
  for (const room of ROOMS) {
    assert.deepEqual((await node.api("GET", `/rooms/${room}/history`)).events.map(({ args }) => args[0][1]), [1, 2, 3]);
  }
  assert.equal(await node.metric("history_resets_total"), 0);
  await until("all events arrive", () => ann.notes.length === 3 * ROOMS.length, TIMEOUT_MS);
});

check("nodes that are no quorum of the roster do not call a session invalid", async (defer) => {
  const [node, ...stale] = await startChat(defer);
  const known = await node.session("bob");
  for (const it of stale) await it.stop();
  const unknown = await node.session("ann");
  await node.stop();
  await Promise.all(stale.map(async (it) => (await it.start()).waitUntilReady()));
  await stale[1].waitForPeers(1);
  assert.deepEqual([await tryPlainLogin(stale[1], unknown), await tryPlainLogin(stale[1], known)], ["!unavailable", "bob"]);
});

await runChecks();
