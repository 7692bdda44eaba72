// What goes wrong with the nodes. Each fault ends with its repair.
import { sleep } from "../../clients/lib/check.mjs";
import { cutOff } from "../../scenarios/http-api/cluster.mjs";

// The grace period is 10 s, and begins after about 2 s of silence.
const SHORT_MS = [500, 6000];
const LONG_MS = [13_000, 15_000];
const DOWNTIME_MS = [0, 3000];

async function partition({ node, durationMs }) {
  const repair = cutOff(node);
  await sleep(durationMs);
  repair();
}

async function pause({ node, durationMs }) {
  await node.pause();
  await sleep(durationMs);
  node.child.kill("SIGCONT");
}

/** `linkedUntil` is the time until which the node could pass events on to all its peers. */
async function kill({ node, durationMs }, backend, linkedUntil = performance.now()) {
  await node.stop("SIGKILL");
  backend.excuseLiveEvents(node, linkedUntil);
  await sleep(durationMs);
  await node.start();
}

/** The restarted node accepts events for a peer that it has never met. */
async function killInPartition({ node, other, durationMs }, backend) {
  const [linkedUntil, repair] = [performance.now(), cutOff(other)];
  await kill({ node, durationMs: 0 }, backend, linkedUntil);
  await node.waitUntilReady();
  await sleep(durationMs);
  repair();
}

const FAULTS = [
  ["long partition", partition, LONG_MS],
  ["kill", kill, DOWNTIME_MS],
  ["short partition", partition, SHORT_MS],
  ["short pause", pause, SHORT_MS],
  ["kill in a partition", killInPartition, SHORT_MS],
  ["long pause", pause, LONG_MS],
];

/** Returns one or two faults. Successive seeds begin with each fault in turn. */
export function planFaults(seed, random, nodes) {
  const brief = FAULTS.filter(([, , range]) => range !== LONG_MS);
  const chosen = [FAULTS.at((seed - 1) % FAULTS.length), ...(random.chance(0.3) ? [random.pick(brief)] : [])];
  return chosen.map(([name, strike, range]) => {
    const node = random.pick(nodes);
    const other = random.pick(nodes.filter((it) => it !== node));
    const fault = { name, node, other, delayMs: random.integer(1000, 2000), durationMs: random.integer(...range) };
    return { ...fault, strike: (backend) => strike(fault, backend) };
  });
}
