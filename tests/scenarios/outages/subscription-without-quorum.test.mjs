// A subscription that only a cut-off node has recorded does not vanish unnoticed with that node.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { reconnect, subscribe } from "../../clients/lib/clients.mjs";
import { connectMember, emitNote, startChat, TIMEOUT_MS, waitForDeadPeers, withBroadcastOwnerFirst } from "./support.mjs";

const ownedSlots = async (node) => (await node.api("GET", "/cluster/slots")).figures.ownedSlots;

check("a client that has subscribed there cannot recover with its earlier rooms", async (defer) => {
  const [cutOff, ...majority] = await withBroadcastOwnerFirst(await startChat(defer, { gracePeriod: "0s" }));
  // Only clients whose records the cut-off node has keep their `pid` there.
  const clients = await Promise.all(Array.from({ length: 30 }, (_, index) => connectMember(cutOff, `user-${index}`, "team:old")));
  const pids = clients.map((it) => it._pid);
  for (const node of majority) await node.pause();
  await until("the cut-off node owns all slots", async () => (await ownedSlots(cutOff)) === 256, TIMEOUT_MS, 100);
  const isSubscribed = (client) => client.connected && subscribe(client, "chat", { id: "new" }).then(Array.isArray, () => false);
  await Promise.all(clients.map((client) => until("the client has subscribed", () => isSubscribed(client), TIMEOUT_MS)));
  const kept = clients.filter((client, index) => client._pid === pids[index]);
  assert.notEqual(kept.length, 0);

  for (const client of clients) client.io.reconnection(false);
  await cutOff.stop("SIGKILL");
  for (const node of majority) node.child.kill("SIGCONT");
  await waitForDeadPeers(majority[0], 1);
  await emitNote(majority[0], "chat:new", "missed");
  for (const client of kept) {
    await until("the client is back", async () => (await reconnect(majority[0], client)) === "connected", TIMEOUT_MS, 200);
    assert.equal(client.recovered, false);
  }
});

await runChecks();
