// A restarted node takes as little memory as a new one. See storage/src/open/sled_memory.rs for the sources.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { startNode } from "../../clients/lib/node.mjs";

/** Less than sled's page table. */
const MAX_GROWTH_KIB = 5 * 1024;

check("restarts and crashes add no resident memory", async (defer) => {
  const node = await startNode(defer, "");
  const residentKib = () => Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${node.child.pid}/status`, "utf8"))?.[1]);
  for (let user = 0; user < 50; user += 1) await node.session(`user-${user}`);
  const first = residentKib();
  assert.ok(first < 20 * 1024, `sled's histograms are resident: ${first} KiB`);
  for (const signal of ["SIGTERM", "SIGKILL", "SIGKILL"]) {
    await node.restart(signal);
    const describe = () => `${residentKib()} KiB after ${signal} fall to about ${first}`;
    await until(describe, () => residentKib() < first + MAX_GROWTH_KIB);
  }
});

await runChecks();
