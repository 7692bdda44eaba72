// A channel with a stored list and `require`, for logins that the application confirms.
import assert from "node:assert/strict";
import { startReplicaSet } from "./replica-set.mjs";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startNode } from "../../clients/lib/node.mjs";

check("a promoted user gets the stored list at once, even an empty one", async (defer) => {
  const { uri, db } = await startReplicaSet(defer);
  await db.collection("lists").insertOne({ owner: "ann", symbols: ["a", "b"] });
  const plans = {};
  const url = await serveJson(defer, ({ headers }) => {
    const id = headers.cookie.split("=")[1];
    return [200, { id, plan: plans[id] }];
  });
  const node = await startNode(defer, `
    mongodb = { uri = "${uri}", timeout = "20s" }
    auth.forward.url = "${url}"
    [channels.depth]
    rooms = ["depth:{symbol}"]
    class = "live"
    open = true
    require = { plan = "pro" }
    stored = { collection = "lists", filter = ["owner={user}"], field = "symbols" }`);
  for (const [id, list] of Object.entries({ ann: ["a", "b"], bob: [] })) {
    const socket = await connectClient(node, {}, { extraHeaders: { cookie: `user=${id}` } });
    assert.equal(await subscribe(socket, "depth"), "forbidden");
    plans[id] = "pro";
    assert.deepEqual(await subscribe(socket, "depth"), list);
  }
});

await runChecks();
