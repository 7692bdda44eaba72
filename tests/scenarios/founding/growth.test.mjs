// A standalone node grows into a cluster, and stalls, crashes or stops before the others have its history.
// needs: nodes=4
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { TIMEOUT_MS } from "../outages/support.mjs";
import {
  assertHasPast, assertLossIsAnnounced, configure, createMachines, launch, makePast, stopAll, waitForOneCluster,
} from "./machines.mjs";

/** Long enough for the new nodes to take the old one for dead, and to open all slots. */
const STALL_MS = 5000;
/** `LAST_REPLICA_GRACE_MS` of cluster/history/src/slots/roster/policy.rs, and a margin. */
const LONG_ABSENCE_MS = 20_000;

/** Grows a node until `isFarEnough` says so. */
async function growUntil(defer, newCount, isFarEnough) {
  const machines = createMachines(defer, 1 + newCount);
  const [old, ...added] = machines;
  const session = await makePast(await old.start());
  await old.stop();
  configure(machines);
  await launch(...added);
  await launch(old);
  await until("the growth is far enough", () => isFarEnough(old, added), TIMEOUT_MS, 2);
  return { machines, old, added, session };
}

const haveAllNodesMet = (old, added) => [old, ...added].every(({ log }) => log.match(/a peer is up/g)?.length >= added.length);
const hasAllVoters = (old, added) => old.log.includes(`voters=${1 + added.length}`);

for (const [moment, isTime] of Object.entries({ "have met": haveAllNodesMet, "all vote": hasAllVoters })) {
  check(`the history survives a stall as soon as four nodes ${moment}`, async (defer) => {
    const { machines, old, added, session } = await growUntil(defer, 3, isTime);
    await old.pause();
    await sleep(STALL_MS);
    old.child.kill("SIGCONT");
    await waitForOneCluster(machines);
    await assertHasPast(added[1], session);
  });

  check(`the history survives a crash and a long absence as soon as three nodes ${moment}`, async (defer) => {
    const { machines, old, added, session } = await growUntil(defer, 2, isTime);
    await old.stop("SIGKILL");
    await sleep(LONG_ABSENCE_MS);
    await launch(old);
    await waitForOneCluster(machines);
    await assertHasPast(added[1], session);
  });
}

check("a node that stops before the new nodes are ready hands its history over", async (defer) => {
  const { old, added, session } = await growUntil(defer, 2, haveAllNodesMet);
  await old.stop();
  for (const node of added) await node.waitUntilReady();
  await assertHasPast(added[0], session);
});

check("new nodes that restart without the old one do not call their empty history whole", async (defer) => {
  const { machines, added } = await growUntil(defer, 2, hasAllVoters);
  await until("the new nodes know that they vote", () => added.every(({ log }) => log.includes("voters=3")), TIMEOUT_MS, 2);
  await stopAll(machines, "SIGKILL");
  await launch(...added);
  await added[0].waitUntilReady();
  await added[0].run(["cluster", "forget", (await added[0].api("GET", "/cluster/slots")).counted.find((it) => !it.alive).id]);
  await assertLossIsAnnounced(added[0]);
});

await runChecks({ deadlineMs: 120_000 });
