// Six SSE clients read from three nodes behind nginx, through a kill and a rolling restart.
// needs: cores=1, nodes=3
import assert from "node:assert/strict";
import { sleep, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { SECRET } from "../../clients/lib/tokens.mjs";
import { startNginx } from "../../clients/lib/nginx.mjs";
import { LAUNCHERS, Reader } from "./readers.mjs";

const EVENTS_PER_PHASE = 400;
const EMIT_INTERVAL_MS = 5;
const WAIT_TIMEOUT_MS = 90_000;

const cleanups = [];
const defer = (cleanup) => cleanups.push(cleanup);
const readers = await Promise.all(Object.keys(LAUNCHERS).map((name) => new Reader(defer, name).listen()));
const env = {
  TIDINGS_HTTP__ORIGINS: readers.map(({ url }) => url).join(),
  TIDINGS_AUTH__JWT__SECRET: SECRET,
  TIDINGS_AUTH__JWT__LEEWAY: "0s",
};
const nodes = await startCluster(atExit, 3, docExample("sse.md", "sse-settings"), { env, hasFixedPorts: true });
/** Only the first connection starts afresh. */
const expected = [["reload"]];

async function emitPhase(node) {
  for (let count = 0; count < EVENTS_PER_PHASE; count++) {
    const data = { number: expected.length };
    const body = { room: "chat:tea", event: "message", data, id: `event-${data.number}` };
    const isAccepted = async () => {
      const response = await node.request("POST", "/api/v1/emit", body);
      const text = await response.text();
      assert.ok(response.ok || response.status === 503, text);
      return response.ok;
    };
    await until("the emit is accepted", isAccepted, WAIT_TIMEOUT_MS);
    expected.push(["message", data]);
    await sleep(EMIT_INTERVAL_MS);
  }
}

async function checkReaders(phase) {
  for (const reader of readers) {
    const isComplete = () => {
      const { name, calls } = reader;
      for (const [index, call] of calls.entries()) {
        assert.equal(JSON.stringify(call), JSON.stringify(expected[index]), `${phase}: call ${index} of ${name} is ${JSON.stringify(call)}`);
      }
      return calls.length === expected.length;
    };
    await until(() => `${phase}: ${reader.name} has more than ${reader.calls.length} calls`, isComplete, WAIT_TIMEOUT_MS, 100);
  }
  console.log(`ok      ${phase}: ${expected.length - 1} events (${Math.round(performance.now())} ms)`);
}

async function restartUnderLoad(index, signal) {
  const restartAt = expected.length + EVENTS_PER_PHASE / 4;
  const restart = async () => {
    await until("events flow", () => expected.length >= restartAt, WAIT_TIMEOUT_MS);
    await nodes[index].restart(signal);
    for (const node of nodes) await node.waitForPeers(nodes.length - 1);
  };
  await Promise.all([emitPhase(nodes[(index + 1) % nodes.length]), restart()]);
  await checkReaders(`${signal} of node ${index}`);
}

try {
  // All readers start at the node that is killed.
  const upstreams = [nodes[0]];
  const nginx = await startNginx(atExit, upstreams);
  await Promise.all(readers.map((reader) => reader.start(nginx.url)));
  await checkReaders("start");
  upstreams.push(...nodes.slice(1));
  await nginx.reload();

  await restartUnderLoad(0, "SIGKILL");
  for (const index of nodes.keys()) await restartUnderLoad(index, "SIGTERM");
  await until("every reader has replaced its expired token", () => readers.every((it) => it.tokenCount > 2), WAIT_TIMEOUT_MS);
  await emitPhase(nodes[0]);
  await checkReaders("end");
} catch (error) {
  console.error(...nodes.map(({ log }) => log), error);
  process.exitCode = 1;
}
for (const cleanup of cleanups.reverse()) await cleanup();
process.exit();
