// Nodes and Redis servers that a script starts and stops itself. TIDINGS_BINARY is the daemon.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { until } from "./check.mjs";

export const KEY = "key-of-the-backplane-tests";
export const PORTS = { public: 17380, private: 17381, redis: 17382, pubsub: 17383, cluster: 17384 };
const START_TIMEOUT_MS = 30_000;

const home = mkdtempSync(`${tmpdir()}/backplane-`);
const children = new Set();
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(home, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

let hostCount = 0;

/** Returns a loopback address that nothing else uses, so that a server keeps its ports across a restart. */
export const newHost = () => `127.${1 + ((process.pid >> 8) % 250)}.${process.pid & 255}.${(hostCount += 1)}`;

/** Starts a process that ends with this one. */
export function startProcess(program, args, options) {
  const child = spawn(program, args, { stdio: ["ignore", "ignore", "inherit"], ...options });
  children.add(child.on("exit", () => children.delete(child)));
  return child;
}

export function untilListening(host, port) {
  const connects = (socket) => once(socket, "connect").then(() => socket.destroy(), () => false);
  return until(`${host}:${port} listens`, () => connects(net.connect(port, host)), START_TIMEOUT_MS);
}

export async function startRedis() {
  const host = newHost();
  // Debian's redis-tools has the server under this name.
  const args = ["--bind", host, "--port", PORTS.pubsub, "--save", "", "--dir", home, "--requirepass", KEY];
  startProcess("redis-check-rdb", args, { argv0: "redis-server" });
  await untilListening(host, PORTS.pubsub);
  return { host, pubsubUrl: `redis://:${KEY}@${host}:${PORTS.pubsub}` };
}

/** A node with default settings, apart from its addresses and `env`. */
export class Node {
  host = newHost();
  url = `http://${this.host}:${PORTS.private}`;
  publicUrl = `http://${this.host}:${PORTS.public}`;
  emitterUrl = `redis://:${KEY}@${this.host}:${PORTS.redis}`;
  pubsubUrl = `redis://:${KEY}@${this.host}:${PORTS.pubsub}`;
  binary = process.env.TIDINGS_BINARY;

  constructor(env = {}) {
    const listen = (name) => [`TIDINGS_LISTEN__${name.toUpperCase()}`, `${this.host}:${PORTS[name]}`];
    this.env = {
      ...Object.fromEntries(["public", "private", "redis", "pubsub"].map(listen)),
      TIDINGS_API_KEY: KEY,
      TIDINGS_NODE__NAME: `node-${hostCount}`,
      TIDINGS_NODE__DATA_DIR: `${home}/${this.host}`,
      TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "0",
      TIDINGS_LOG: process.env.TIDINGS_LOG ?? "error",
      ...env,
    };
  }

  async start() {
    this.child = startProcess(this.binary, ["serve"], { env: this.env });
    await until("the node is ready", () => fetch(`${this.url}/health`).then(({ ok }) => ok, () => false), START_TIMEOUT_MS);
    return this;
  }

  async stop(signal = "SIGTERM") {
    this.child.kill(signal);
    const [code] = await once(this.child, "exit");
    if (signal === "SIGTERM") assert.equal(code, 0);
  }

  async pause() {
    this.child.kill("SIGSTOP");
    const tasks = `/proc/${this.child.pid}/task`;
    await until("all threads stop", () => readdirSync(tasks).every((id) => readFileSync(`${tasks}/${id}/stat`, "utf8").includes(") T ")));
  }

  async restart() {
    await this.stop();
    await this.start();
  }

  async post(route, body) {
    const headers = { authorization: `Bearer ${KEY}`, "content-type": "application/json" };
    const response = await fetch(`${this.url}/api/v1/${route}`, { method: "POST", headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, text);
    return JSON.parse(text);
  }

  /** Returns the sample with this name and labels. */
  async metric(name) {
    const page = await (await fetch(`${this.url}/metrics`, { headers: { authorization: `Bearer ${KEY}` } })).text();
    return Number(page.split(`\ntidings_${name} `)[1]?.split("\n")[0]);
  }

  run(...args) {
    return execFileSync(this.binary, args, { env: this.env, encoding: "utf8", stdio: "pipe" });
  }
}

/** Returns the nodes of a cluster, which are not started yet. */
export function createCluster(size, env) {
  const nodes = Array.from({ length: size }, () => new Node(env));
  const address = ({ host }) => `${host}:${PORTS.cluster}`;
  for (const node of size > 1 ? nodes : []) {
    node.env.TIDINGS_CLUSTER__KEY = "a0random0secret0of0more0than032letters";
    node.env.TIDINGS_CLUSTER__LISTEN = address(node);
    node.env.TIDINGS_CLUSTER__SEEDS = nodes.map(address).join();
    node.env.TIDINGS_CLUSTER__SIZE = String(size);
  }
  return nodes;
}

/** Starts nodes, and waits until each has a link to all others. */
export async function startAll(nodes) {
  await Promise.all(nodes.map((node) => node.start()));
  for (const node of nodes) {
    for (const { env } of nodes.filter((other) => other !== node)) {
      await until("a link", () => node.metric(`cluster_peer_linked{peer="${env.TIDINGS_NODE__NAME}"}`), START_TIMEOUT_MS);
    }
  }
  return nodes;
}
