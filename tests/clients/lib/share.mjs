// Runs a script's tests within the machine's limit on running nodes; see tests/harness/src/share.rs.
//
// tests/scripts/launch holds the script's share, which suffices for at least one test at a time. Each further test that
// runs meanwhile takes a share of its own, so a script never depends on getting one.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";

/** A script's tests also share its event loop. */
const MAX_CONCURRENT_TESTS = 6;

// These are unset if a Rust test has started this script, which then runs on that test's share. So do child processes.
const { SHARE_PROGRAM, SHARE_NODES, NODES_PER_TEST = Infinity } = process.env;
for (const name of ["SHARE_PROGRAM", "SHARE_NODES", "NODES_PER_TEST"]) delete process.env[name];

/** The processes of the nodes that were started outside any test, and by the current one. */
const scriptNodes = [];
const testNodes = new AsyncLocalStorage();

const countRunning = (children = []) => children.filter((it) => !it.killed && it.exitCode === null && !it.signalCode).length;

/** Counts the process of a node. Throws if the script's line `needs:` names too few nodes. */
export function countNode(child) {
  (testNodes.getStore() ?? scriptNodes).push(child);
  const count = countRunning(scriptNodes) + countRunning(testNodes.getStore());
  assert.ok(count <= NODES_PER_TEST, `the test runs ${count} nodes, but its file lacks "// needs: nodes=${count}"`);
}

/** Calls `run` for each of `tests` in turn, and for several at once as far as the limit allows. */
export async function runWithinLimit(tests, run, { isSerial = false } = {}) {
  const queue = [...tests];
  const lastStarted = new AbortController();
  const runNext = async () => {
    const test = queue.shift();
    if (queue.length === 0) lastStarted.abort();
    await testNodes.run([], () => run(test));
  };
  const workOnScriptShare = async () => {
    while (queue.length > 0) await runNext();
  };
  // A test that only uses the script's nodes still adds load.
  const nodes = Math.max(1, NODES_PER_TEST - countRunning(scriptNodes));
  const workOnFurtherShares = async () => {
    while (queue.length > 0) {
      const release = await takeShare(nodes, lastStarted.signal);
      if (queue.length > 0) await runNext();
      release();
    }
  };
  const fitsScriptShare = (index) => !SHARE_PROGRAM || index * nodes <= SHARE_NODES - NODES_PER_TEST;
  const work = (_, index) => (fitsScriptShare(index) ? workOnScriptShare() : workOnFurtherShares());
  await Promise.all(Array.from({ length: isSerial ? 1 : MAX_CONCURRENT_TESTS }, work));
}

/** Waits for a share, or until `signal` aborts. Returns the function that releases it or leaves the queue. */
async function takeShare(nodes, signal) {
  // The command reports that it has started, and ends with this process at the latest.
  const holder = spawn(SHARE_PROGRAM, [`nodes=${nodes}`, "sh", "-c", "echo; read _"], { stdio: ["pipe", "pipe", "inherit"] });
  await new Promise((resolve, reject) => {
    holder.stdout.once("data", resolve);
    signal.addEventListener("abort", resolve);
    holder.once("error", reject).once("exit", (code) => reject(new Error(`${SHARE_PROGRAM} exited with ${code}`)));
  });
  return () => holder.kill();
}
