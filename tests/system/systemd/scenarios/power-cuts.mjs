// Cuts the power repeatedly, on the same disk, while the node and the trader write.
import assert from "node:assert/strict";
import { sleep } from "../../../clients/lib/check.mjs";
import { eventually } from "../machine.mjs";
import { CLIENT_SETTINGS, installNode, installTrader } from "../services.mjs";
import { Credentials, DURABLE_AFTER_MS, History, Orders, Sessions } from "../workloads.mjs";

const SETTINGS = `${CLIENT_SETTINGS}
channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true, window = "24h" }
channels.trades = { rooms = ["trades:{user}"], class = "recoverable" }
channels.portfolio = { rooms = ["portfolio:{user}"], class = "conflated" }
`;

export default async function (vm, { cuts }) {
  const node = await installNode(vm, SETTINGS);
  const trader = await installTrader(vm);
  await vm.run("systemctl enable tidings tidings-trader; sync; systemctl start tidings tidings-trader");
  const history = new History(node);
  const workloads = [new Sessions(node), new Credentials(node), new Orders(trader), history];
  for (let round = 1; round <= cuts; round++) {
    await trader.waitUntilHealthy();
    await history.prepareRound();
    const cutAt = await writeAndCut(vm, workloads, { isIdleAtCut: round % 4 === 0 });
    await vm.boot();
    assert.equal(await vm.run("systemctl is-system-running --wait"), "running");
    for (const workload of workloads) await workload.checkRound(cutAt);
    const warnings = await vm.journal("-u tidings -u tidings-trader -p warning");
    assert.match(warnings, /tidings_history/);
    assert.doesNotMatch(warnings, /panicked|rebuilt|Failed with result/);
  }
  for (const workload of workloads) await workload.checkAllRounds();
  const counts = workloads.flatMap((workload) => Object.entries(workload.counts));
  return `${cuts} cuts kept ${counts.map(([kind, count]) => `${count} ${kind}`).join(", ")}`;
}

/** Returns the time of the cut. An idle machine shows whether the last write is flushed without a later one. */
async function writeAndCut(vm, workloads, { isIdleAtCut }) {
  let shouldStop = false;
  const writers = workloads.map((workload) => workload.writeUntil(() => shouldStop));
  const writing = Promise.all(writers);
  await Promise.race([writing, eventually("enough is written", () => workloads.every((it) => it.hasWrittenEnough))]);
  shouldStop = isIdleAtCut;
  await Promise.race([writing, ...(isIdleAtCut ? [] : [sleep(DURABLE_AFTER_MS + Math.random() * 500)])]);
  // A timer can fire a millisecond early.
  if (isIdleAtCut) await sleep(DURABLE_AFTER_MS + 2);
  shouldStop = true;
  const cutAt = performance.now();
  await vm.cutPower();
  await Promise.allSettled(writers);
  return cutAt;
}
