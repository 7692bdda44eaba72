// Checks that operators see each node's version and commit.
// needs: nodes=2
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { startCluster } from "../../clients/lib/node.mjs";

check("the log, detailed health and cluster status agree with --version", async (defer) => {
  const [node] = await startCluster(defer, 2, "");
  const [, version, commit] = (await node.run(["--version"])).stdout.match(/^tidings (\S+)\n(?:commit ([0-9a-f]{8})\n)?$/);
  assert.equal(commit !== undefined, existsSync(new URL("../../../.git", import.meta.url)));

  const health = await (await node.request("GET", "/api/health/detailed")).json();
  await until("gossip has the peer's version", async () => (await node.api("GET", "/cluster")).peers[0].version);
  const cluster = await node.api("GET", "/cluster");
  for (const it of [health, cluster.node, cluster.peers[0]]) assert.deepEqual([it.version, it.commit], [version, commit]);

  const { stdout: table } = await node.run(["cluster", "status"]);
  const cell = commit ? `${version}+${commit}` : version;
  assert.equal(table.split(/\s+/).filter((it) => it === cell).length, 2, table);

  const logged = await until("the start is logged", () => node.log.match(/ready .* version="(.+?)"(?: commit="(.+?)")?\n/));
  assert.deepEqual(logged.slice(1), [version, commit]);
});

await runChecks();
