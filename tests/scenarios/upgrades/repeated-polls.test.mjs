// Polls in a cluster with a node of 0.5.0.
// needs: long, previous=ae2b5725, nodes=2
import assert from "node:assert/strict";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { CHAT } from "../../clients/lib/member.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { openRaw } from "../proxies/raw-polling.mjs";
import { formMixedCluster } from "./mixed.mjs";

/** The `n`th value of `t` in the form of engine.io-client 4.0 to 6.5. */
const stampOf = (n) => `Pk-_3a${n}`;

check("polls pass between this release and 0.5.0", async (defer) => {
  const old = Object.assign(new Node(defer, CHAT), { program: process.env.TIDINGS_PREVIOUS });
  const [current] = await formMixedCluster([new Node(defer, CHAT), old]);
  for (const [owner, entry] of [[old, current], [current, old]]) {
    const client = await openRaw(owner, stampOf(0));
    for (const [n, node] of [entry, entry, owner, entry, owner].entries()) {
      assert.deepEqual([await client.GET(node, stampOf(n + 1)), await client.POST(node, stampOf(n + 1))], [200, 200]);
    }
    assert.equal(await client.GET(current, stampOf(5)), 400);
  }
});

await runChecks();
