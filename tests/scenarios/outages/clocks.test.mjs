// Reports of clocks that differ between nodes.
// needs: preload, nodes=2
import assert from "node:assert/strict";
import { renameSync, writeFileSync } from "node:fs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { formCluster, Node } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { TIMEOUT_MS } from "./support.mjs";

const GAUGE = "cluster_clock_offset_seconds";

check("the gauge, the log and doctor follow a clock that steps while its node is linked", async (defer) => {
  const env = {
    LD_PRELOAD: findTool("lib/libfaketimeMT.so.1"),
    FAKETIME_TIMESTAMP_FILE: "offset",
    FAKETIME_NO_CACHE: "1",
    FAKETIME_DONT_FAKE_MONOTONIC: "1",
    NO_FAKE_STAT: "1",
  };
  const node = new Node(defer, "");
  const skewed = new Node(defer, "", { env, files: { offset: "+0" } });
  await formCluster([node, skewed]);
  /** @param {string} offset Signed seconds. */
  const stepClock = async (offset) => {
    writeFileSync(`${skewed.home}/offset.new`, offset);
    renameSync(`${skewed.home}/offset.new`, `${skewed.home}/offset`);
    for (const it of [node, skewed]) {
      const isMeasured = async () => Math.round(await it.metric(GAUGE)) === Math.abs(Number(offset));
      await until(`the gauge shows ${offset} s`, isMeasured, TIMEOUT_MS, 100);
    }
  };
  assert.equal(await node.metric(GAUGE), 0);

  await stepClock("+5");
  await until("the log names the peer", () => /clock is [\d.]+ s ahead.*node-1/.test(node.log));
  await until("the peer's log names the node", () => /clock is [\d.]+ s behind.*node-0/.test(skewed.log));
  assert.match((await node.run(["doctor"])).stdout, /warning +cluster +node-1: its clock differs.* s ahead/);
  await until("health is ok", async () => (await node.run(["health"])).stdout === "ok\n", TIMEOUT_MS, 200);

  await stepClock("+0");
  await until("the end is logged", () => /clock is in the supported range again.*node-1/.test(node.log));
  assert.doesNotMatch((await node.run(["doctor"])).stdout, /its clock differs/);

  await stepClock("-3");
  await skewed.stop("SIGKILL");
  await until("a dead peer does not count", async () => (await node.metric(GAUGE)) === 0, TIMEOUT_MS, 100);
});

await runChecks();
