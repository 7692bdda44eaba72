// A user's earlier socket on another node has 35 of the 50 rooms that the limit allows.
// needs: nodes=2
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf, subscribe } from "../../clients/lib/clients.mjs";
import { startCluster } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = `log.level = "info,tidings_dataplane::limits=trace"\n${JWT_CONFIG}[channels.price]\nrooms = ["price:{id}"]\nclass = "live"\nopen = true\n`;

const range = (start, end) => Array.from({ length: end - start }, (_, index) => String(start + index));

/** Returns the user's second socket, once its node knows the first node's count. */
async function moveToSecondNode(defer) {
  const [first, node] = await startCluster(defer, 2, CONFIG);
  const auth = hs256({ sub: "ann" });
  await subscribe(await connectClient(first, auth), "price", { ids: range(0, 35) });
  const socket = await connectClient(node, auth);
  await subscribe(socket, "price", { id: "0" });
  await until("the count has arrived", () => node.log.includes("kind=s count=35"), 30_000);
  return { node, socket };
}

check("concurrent requests get the same rooms, and new ones up to the limit", async (defer) => {
  const { node, socket } = await moveToSecondNode(defer);
  const ids = [...range(1, 30), ...range(35, 60), ...range(30, 35)];
  const replies = await Promise.all(ids.map((id) => subscribe(socket, "price", { id })));
  assert.deepEqual(ids.filter((_, index) => replies[index] === "subscription_limit"), range(50, 60));
  assert.equal((await roomsOf(node, socket)).length, 50);
});

check("a list gets the same rooms, and new ones up to the limit", async (defer) => {
  const { socket } = await moveToSecondNode(defer);
  const joined = await subscribe(socket, "price", { ids: [...range(35, 60), ...range(1, 35)] });
  assert.deepEqual(joined, [...range(35, 50), ...range(1, 35)]);
});

check("an unsubscription overrides a waiting request", async (defer) => {
  const { node, socket } = await moveToSecondNode(defer);
  const ids = range(1, 35);
  await Promise.all([subscribe(socket, "price", { ids }), socket.emitWithAck("unsubscribe:price", { ids })]);
  assert.deepEqual(await roomsOf(node, socket), ["price:0"]);
});

await runChecks();
