// Disconnects and presence work while a cluster is upgraded.
// needs: long, previous=ae2b5725, nodes=3
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe } from "../../clients/lib/clients.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { Backend, followPresence } from "../../clients/lib/reports.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { waitUntilSettled } from "../http-api/cluster.mjs";
import { formMixedCluster } from "./mixed.mjs";

const TIMEOUT_MS = 60_000;
const CONFIG = `channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", presence = true }\n${JWT_CONFIG}`;

check("each version knows the other's sockets, and takes over its disconnects", async (defer) => {
  const backend = await new Backend().start(defer, ["connect", "disconnect"]);
  const nodes = Array.from({ length: 3 }, () => new Node(defer, backend.config + CONFIG, { hasFixedPorts: true }));
  const [old, current] = nodes;
  old.program = process.env.TIDINGS_PREVIOUS;
  await waitUntilSettled(await formMixedCluster(nodes));
  const open = (node, user) => connectClient(node, hs256({ sub: user }));
  const disconnects = () => backend.lines.filter((it) => it.startsWith("disconnect")).sort();
  const waitFor = (count) => until(() => `${count} of ${disconnects()}`, () => disconnects().length >= count, TIMEOUT_MS);

  for (const [user, from, to] of [["ann", old, current], ["bob", current, old]]) {
    const [moving, tab] = [await open(from, user), await open(from, user)];
    const lists = followPresence(moving);
    await subscribe(moving, "chat", { id: "a" });
    await until("the members are listed", () => lists.get("chat:a")?.users.has("ann"));
    moving.io.engine.close();
    await reconnect(to, moving);
    // 0.5.0 refuses a record with positions for broadcasts and the user's room, which are live there.
    assert.equal(moving.recovered, to === current);
    tab.close();
  }
  await waitFor(3);
  await open(old, "cleo");
  await old.stop();
  await waitFor(5);
  assert.deepEqual(disconnects(), ["ann true", "bob false", "bob true", "bob true", "cleo false"].map((it) => `disconnect ${it}`));
});

await runChecks({ deadlineMs: 4 * TIMEOUT_MS });
