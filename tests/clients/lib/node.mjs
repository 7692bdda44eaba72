// Starts nodes and other processes that end with the script.
// TIDINGS_BINARY is the daemon's path. TIDINGS_SUITE, if set, is a temporary directory that the caller removes.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { newHost, PORTS } from "./addresses.mjs";
import { until } from "./check.mjs";
import { SLOT_COUNT, sum } from "./replication.mjs";
import { countNode } from "./share.mjs";

export const API_KEY = "key-of-the-script-tests";
const CLUSTER_KEY = "0123456789abcdefghijklmnopqrstuv";
const START_TIMEOUT_MS = 30_000;
const ANY_PORT = "127.0.0.1:0";

const ENVIRONMENT = {
  PATH: process.env.PATH,
  TIDINGS_API_KEY: API_KEY,
  TIDINGS_CONFIG: "tidings.toml",
  TIDINGS_NODE__DATA_DIR: "data",
  TIDINGS_NODE__SHARDS: "2",
  TIDINGS_LISTEN__PUBLIC: ANY_PORT,
  TIDINGS_LISTEN__PRIVATE: ANY_PORT,
  TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "100000",
};

/** Options for a node that takes the place of Redis. */
export const BACKPLANE = {
  hasFixedPorts: true,
  printsLog: true,
  env: {
    TIDINGS_NODE__SHARDS: undefined,
    TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "0",
    TIDINGS_LOG: process.env.TIDINGS_LOG ?? "error",
  },
};

const exitCleanups = [];
// In reverse, so that a process ends before its directory is removed.
process.on("exit", () => exitCleanups.toReversed().forEach((cleanup) => cleanup()));

/** Runs `cleanup` when the script exits. Takes the place of `defer` outside a check. */
export function atExit(cleanup) {
  exitCleanups.push(cleanup);
}

let tempRoot = process.env.TIDINGS_SUITE;

export function createTempDir(prefix) {
  if (!tempRoot) {
    tempRoot = mkdtempSync(join(tmpdir(), "tidings-script-"));
    atExit(() => rmSync(tempRoot, { recursive: true, force: true, maxRetries: 5 }));
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
  }
  return mkdtempSync(join(tempRoot, prefix));
}

/** Starts a program that gets `killSignal` when the script ends, even if the script is killed. */
export function spawnChild(program, args, { killSignal = "SIGKILL", ...options } = {}) {
  const child = spawn("setpriv", ["--pdeathsig", killSignal, program, ...args], options);
  atExit(() => child.kill(killSignal));
  return child;
}

function rejectsOpen(program) {
  return program === process.env.TIDINGS_PREVIOUS && /^tidings 0\.[1-4]\./.test(execFileSync(program, ["--version"], { encoding: "utf8" }));
}

export class Node {
  log = "";
  addresses = {};
  /** Replaces TIDINGS_BINARY. */
  program;
  #stdio;

  /**
   * Prepares a node's directory, without starting the node.
   * @param {(cleanup: () => void) => void} defer Registers the clean-up that kills the node.
   * @param {string} config The content of `tidings.toml`.
   * @param {object} [options]
   * @param {object} [options.env] Overrides of `ENVIRONMENT`. `undefined` removes a variable.
   * @param {object} [options.files] Further files, by name.
   * @param {boolean} [options.hasFixedPorts] Opens all listeners at addresses that are known before
   *   the start and survive a restart. Otherwise each start has new ports.
   * @param {boolean} [options.printsLog] Sends the log to standard error instead of `log`.
   */
  constructor(defer, config, { env = {}, files = {}, hasFixedPorts = false, printsLog = false } = {}) {
    this.defer = defer;
    this.home = createTempDir("node-");
    this.env = { ...ENVIRONMENT };
    if (hasFixedPorts) this.#fixPorts();
    Object.assign(this.env, env);
    this.#stdio = printsLog ? ["ignore", "ignore", "inherit"] : "pipe";
    for (const [name, content] of Object.entries({ ...files, "tidings.toml": config })) {
      writeFileSync(join(this.home, name), content, { mode: 0o600 });
    }
    defer(() => this.child?.kill("SIGKILL"));
  }

  #fixPorts() {
    this.host = newHost();
    for (const [name, port] of Object.entries(PORTS)) {
      this.addresses[name] = `${this.host}:${port}`;
      if (name !== "cluster") this.env[`TIDINGS_LISTEN__${name.toUpperCase()}`] = this.addresses[name];
    }
  }

  /** URL for clients. */
  get url() {
    return `http://${this.addresses.public}`;
  }

  get privateUrl() {
    return `http://${this.addresses.private}`;
  }

  get emitterUrl() {
    return `redis://:${API_KEY}@${this.addresses.redis}`;
  }

  get pubsubUrl() {
    return `redis://:${API_KEY}@${this.addresses.pubsub}`;
  }

  /** Configures the node as member number `index` of the cluster of the nodes `seeds`. */
  joinCluster(index, seeds) {
    Object.assign(this.env, {
      TIDINGS_NODE__NAME: `node-${index}`,
      TIDINGS_CLUSTER__KEY: CLUSTER_KEY,
      TIDINGS_CLUSTER__LISTEN: this.addresses.cluster ?? ANY_PORT,
      TIDINGS_CLUSTER__SEEDS: seeds.map((seed) => seed.addresses.cluster).join() || undefined,
    });
    this.env.TIDINGS_CLUSTER__SIZE ??= "1";
  }

  /** Starts the node, and waits until it listens. */
  async start() {
    const file = join(this.home, "data/listening.json");
    rmSync(file, { force: true });
    this.child = this.spawn(["serve"], { stdio: this.#stdio });
    countNode(this.child);
    for (const stream of [this.child.stdout, this.child.stderr]) stream?.on("data", (chunk) => (this.log += chunk));
    const addresses = await this.#waitWhileRunning("the node listens", () => existsSync(file) && readFileSync(file, "utf8"));
    // A standalone start keeps the fixed address for a later cluster.
    const fixed = this.host && { cluster: this.addresses.cluster };
    Object.assign(this.addresses, JSON.parse(addresses));
    this.addresses.cluster ??= fixed?.cluster;
    return this;
  }

  async waitUntilReady() {
    await this.#waitWhileRunning("the node is ready", () => fetch(`${this.url}/health/ready`).then(({ ok }) => ok, () => false));
    return this;
  }

  /** Waits until the node has links to `count` peers, and knows their rooms. */
  async waitForPeers(count) {
    await this.#waitWhileRunning("the node has all peers", async () => {
      const samples = (await this.metrics()).match(/^tidings_cluster_peer_(linked|in_step)\{.*\} 1$/gm) ?? [];
      return samples.length === 2 * count;
    });
  }

  #waitWhileRunning(what, probe) {
    const probeIfRunning = () => {
      assert.equal(this.child.exitCode, null, `the node exited with ${this.child.exitCode}\n${this.log}`);
      return probe();
    };
    return until(what, probeIfRunning, START_TIMEOUT_MS);
  }

  async stop(signal = "SIGTERM") {
    this.child.kill(signal);
    const [code] = await once(this.child, "close");
    if (signal === "SIGTERM") assert.equal(code, 0, `the node exited with ${code}\n${this.log}`);
  }

  async restart(signal) {
    await this.stop(signal);
    await this.start();
    await this.waitUntilReady();
  }

  async pause() {
    this.child.kill("SIGSTOP");
    const tasks = `/proc/${this.child.pid}/task`;
    await until("all threads stop", () => readdirSync(tasks).every((id) => readFileSync(`${tasks}/${id}/stat`, "utf8").includes(") T ")));
  }

  /** Starts a command with the node's settings. */
  spawn(args, options) {
    const program = this.program ?? process.env.TIDINGS_BINARY;
    const env = rejectsOpen(program) ? { ...this.env, TIDINGS_CONFIG: this.#saveEarlierSettings() } : this.env;
    return spawnChild(resolve(program), args, { cwd: this.home, env, ...options });
  }

  /** Saves the settings without `open`, which versions before 0.5 reject, and returns the file's name. */
  #saveEarlierSettings() {
    const settings = readFileSync(join(this.home, "tidings.toml"), "utf8").replaceAll(/(, )?\bopen = true/g, "");
    writeFileSync(join(this.home, "earlier.toml"), settings, { mode: 0o600 });
    return "earlier.toml";
  }

  /** Runs a command with the node's settings to its end. */
  async run(args, input = "") {
    const child = this.spawn(args);
    child.stdin.on("error", () => {}).end(input);
    const [[code], stdout, stderr] = await Promise.all([once(child, "close"), text(child.stdout), text(child.stderr)]);
    return { code, stdout, stderr };
  }

  request(method, path, body) {
    const headers = { authorization: `Bearer ${API_KEY}` };
    return fetch(`${this.privateUrl}${path}`, { method, headers, body: JSON.stringify(body) });
  }

  /** Calls the API, and returns the body of a successful response. */
  async api(method, path, body) {
    const response = await this.request(method, `/api/v1${path}`, body);
    const content = await response.text();
    assert.ok(response.ok, `${path}: ${response.status} ${content}`);
    return content && JSON.parse(content);
  }

  emit(room, data, event = "note") {
    return this.api("POST", "/emit", { room, event, data });
  }

  async session(userId, claims) {
    return { userId, sessionID: (await this.api("POST", "/sessions", { userId, claims })).sessionID };
  }

  async metrics() {
    return (await this.request("GET", "/metrics")).text();
  }

  /** Returns the sample with this name and labels. */
  async metric(name) {
    return Number((await this.metrics()).split(`\ntidings_${name} `)[1]?.split("\n")[0]);
  }
}

export async function startNode(defer, config, options) {
  return (await new Node(defer, config, options).start()).waitUntilReady();
}

/** Starts `size` nodes, and waits until they form a cluster. A single node is standalone. */
export function startCluster(defer, size, config, options) {
  return formCluster(Array.from({ length: size }, () => new Node(defer, config, options)));
}

/** Does the work of `startCluster`, for a test that needs the nodes before they start. */
export async function formCluster(nodes) {
  if (nodes.length > 1) {
    for (const node of nodes) node.addresses.cluster ??= `${newHost()}:${PORTS.cluster}`;
    for (const [index, node] of nodes.entries()) {
      node.joinCluster(index, nodes);
      node.env.TIDINGS_CLUSTER__SIZE = String(nodes.length);
    }
  }
  await Promise.all(nodes.map((node) => node.start()));
  for (const node of nodes) {
    await node.waitUntilReady();
    await node.waitForPeers(nodes.length - 1);
  }
  // Until then, a client that does not retry could fail to connect.
  const countOwnedSlots = async () => sum(await Promise.all(nodes.map((it) => it.metric("history_owned_slots"))));
  if (nodes.length > 1) await until("all slots have owners", async () => (await countOwnedSlots()) >= SLOT_COUNT, START_TIMEOUT_MS, 100);
  return nodes;
}
