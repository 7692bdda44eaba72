// Runs nodes on free loopback ports. The nodes and their data last as long as this process.
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {object} Node
 * @property {import("node:child_process").ChildProcess} child
 * @property {{ public: string, private: string, cluster?: string }} addresses
 */

const PROGRAM = process.env.TIDINGS_BINARY ?? "tidings";
const FREE_PORT = "127.0.0.1:0";
const START_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 50;

/** @param {Pick<Node, "child">} node @returns {boolean} */
export const isRunning = ({ child }) => child.exitCode === null && child.signalCode === null;

/**
 * Starts one node or a cluster, and waits until it is ready.
 * @param {number} count
 * @param {Record<string, string>} settings Environment variables for every node.
 * @returns {Promise<Node[]>}
 */
export async function startNodes(count, settings) {
  const [clusterKey, seed] = [randomBytes(32).toString("hex"), await findFreeUdpAddress()];
  // The nodes start together, because they found their cluster only once all are present.
  const starts = Array.from({ length: count }, (_, index) => {
    const cluster = count > 1 && {
      TIDINGS_NODE__NAME: `node-${index + 1}`,
      TIDINGS_CLUSTER__KEY: clusterKey,
      TIDINGS_CLUSTER__LISTEN: index === 0 ? seed : FREE_PORT,
      TIDINGS_CLUSTER__SIZE: String(count),
      TIDINGS_CLUSTER__SEEDS: seed,
    };
    return startNode({ ...settings, ...cluster });
  });
  const nodes = await Promise.all(starts);
  for (const { child, addresses } of nodes) {
    await waitFor(child, async () => (await fetch(`http://${addresses.public}/health/ready`)).ok);
  }
  return nodes;
}

/** @returns {Promise<string>} */
async function findFreeUdpAddress() {
  await using socket = createSocket("udp4").bind(0, "127.0.0.1");
  await once(socket, "listening");
  return `127.0.0.1:${socket.address().port}`;
}

/** @param {NodeJS.ProcessEnv} settings @returns {Promise<Node>} */
async function startNode(settings) {
  const directory = mkdtempSync(join(tmpdir(), "tidings-example-"));
  const env = {
    PATH: process.env.PATH,
    TIDINGS_NODE__DATA_DIR: directory,
    TIDINGS_LISTEN__PUBLIC: FREE_PORT,
    TIDINGS_LISTEN__PRIVATE: FREE_PORT,
    TIDINGS_LOG__LEVEL: "warn",
    ...settings,
  };
  const child = spawn(PROGRAM, ["serve"], { env, stdio: ["ignore", "inherit", "inherit"] });
  process.on("exit", () => {
    child.kill("SIGKILL");
    rmSync(directory, { recursive: true, force: true, maxRetries: 3 });
  });
  await once(child, "spawn").catch(({ code }) => {
    throw new Error(`cannot run ${PROGRAM} (${code}); install it, or set TIDINGS_BINARY`);
  });
  const file = join(directory, "listening.json");
  const addresses = await waitFor(child, async () => JSON.parse(readFileSync(file, "utf8")));
  console.log(`Started a node with --data-dir ${directory}`);
  return { child, addresses };
}

/**
 * Retries `probe` until it returns a truthy value.
 * @template T
 * @param {Node["child"]} child
 * @param {() => Promise<T>} probe
 * @returns {Promise<T>}
 */
async function waitFor(child, probe) {
  const deadline = Date.now() + START_TIMEOUT_MS;
  while (isRunning({ child }) && Date.now() < deadline) {
    const result = await probe().catch(() => undefined);
    if (result) return result;
    await sleep(POLL_INTERVAL_MS);
  }
  throw new Error("a node did not become ready; see its log above");
}
