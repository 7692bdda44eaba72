// Starts nodes and clients for the login tests. TIDINGS_BINARY is the daemon, and TIDINGS_SUITE a temporary directory.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once as nextEvent } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { io } from "socket.io-client";
import { until } from "../lib/check.mjs";

export const API_KEY = "key-of-the-login-tests";
const START_TIMEOUT_MS = 30_000;

const ENVIRONMENT = {
  PATH: process.env.PATH,
  TIDINGS_API_KEY: API_KEY,
  TIDINGS_NODE__SHARDS: "2",
  TIDINGS_LISTEN__PUBLIC: "127.0.0.1:0",
  TIDINGS_LISTEN__PRIVATE: "127.0.0.1:0",
  TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "100000",
};

/** Returns the code block with `test=NAME` from a page of the manual. */
export function docExample(page, name) {
  const markdown = readFileSync(new URL(`../../../docs/${page}`, import.meta.url), "utf8");
  return markdown.match(new RegExp(`test=${name}\\n([^]*?)\`\`\``))[1];
}

/** Starts a program that ends with this process. */
export function spawnChild(program, args, options) {
  return spawn("setpriv", ["--pdeathsig", "KILL", program, ...args], options);
}

class Node {
  log = "";

  constructor(defer, config, { env = {}, files = {} }) {
    this.defer = defer;
    this.home = mkdtempSync(join(process.env.TIDINGS_SUITE, "node-"));
    this.env = { ...ENVIRONMENT, TIDINGS_CONFIG: "tidings.toml", TIDINGS_NODE__DATA_DIR: "data", ...env };
    for (const [name, content] of Object.entries({ ...files, "tidings.toml": config })) {
      writeFileSync(join(this.home, name), content, { mode: 0o600 });
    }
    defer(() => this.child?.kill("SIGKILL"));
  }

  /** Starts the node on new ports. */
  async start() {
    const addresses = join(this.home, "data/listening.json");
    rmSync(addresses, { force: true });
    this.child = spawnChild(process.env.TIDINGS_BINARY, ["serve"], { cwd: this.home, env: this.env });
    for (const stream of [this.child.stdout, this.child.stderr]) stream.on("data", (chunk) => (this.log += chunk));
    const isListening = () => {
      assert.equal(this.child.exitCode, null, this.log);
      return existsSync(addresses) && readFileSync(addresses, "utf8");
    };
    this.addresses = JSON.parse(await until("the node listens", isListening, START_TIMEOUT_MS));
    this.url = `http://${this.addresses.public}`;
    return this;
  }

  async waitUntilReady() {
    await until("the node is ready", async () => (await fetch(`${this.url}/health/ready`)).ok, START_TIMEOUT_MS);
    return this;
  }

  async stop(signal) {
    this.child.kill(signal);
    await nextEvent(this.child, "close");
  }

  async restart(signal) {
    await this.stop(signal);
    await this.start();
    await this.waitUntilReady();
  }

  /** Runs a command with the node's settings. */
  run(args, input = "") {
    return new Promise((resolve) => {
      const done = (error, stdout, stderr) => resolve({ code: error?.code ?? 0, stdout, stderr });
      const child = execFile(process.env.TIDINGS_BINARY, args, { cwd: this.home, env: this.env }, done);
      child.stdin.on("error", () => {}).end(input);
    });
  }

  request(method, path, body) {
    const headers = { authorization: `Bearer ${API_KEY}` };
    return fetch(`http://${this.addresses.private}${path}`, { method, headers, body: JSON.stringify(body) });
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

  async userOf(socket) {
    return (await this.api("GET", `/sockets/${socket.id}`)).userId;
  }

  /** Returns the rooms of a socket, without those that every socket is in. */
  async roomsOf(socket) {
    const { rooms, userId } = await this.api("GET", `/sockets/${socket.id}`);
    return rooms.filter((room) => room !== socket.id && room !== `user:${userId}`).sort();
  }

  /** Creates a client that does not reconnect by itself. `socket.notes` collects the events named `note`. */
  client(auth, options = {}) {
    const socket = io(this.url, { auth, forceNew: true, reconnection: false, transports: ["websocket"], ...options });
    socket.notes = [];
    socket.on("note", (note) => socket.notes.push(note));
    this.defer(() => socket.close());
    return socket;
  }

  async connect(auth, options) {
    const socket = this.client(auth, options);
    assert.equal(await outcomeOf(socket), "connected", this.log);
    return socket;
  }

  /** Tries a login. Returns its user id, or the outcome with a leading `!`. */
  async tryLogin(auth, options) {
    const socket = this.client(auth, options);
    const outcome = await outcomeOf(socket);
    const result = outcome === "connected" ? await this.userOf(socket) : `!${outcome}`;
    socket.close();
    return result;
  }

  /** Connects an offline client to this node, and returns the outcome. */
  reconnect(socket) {
    socket.io.uri = this.url;
    // The engine stores the first address in the manager's options.
    socket.io.opts.port = new URL(this.url).port;
    return outcomeOf(socket.connect());
  }

  /** Cuts a client's connection, and waits until the node has noticed. */
  async takeOffline(socket) {
    const path = `/api/v1/sockets/${socket.id}`;
    socket.io.engine.close();
    await until("the socket is gone", async () => (await this.request("GET", path)).status === 404);
  }
}

/** Prepares a node's directory, for commands that need no running node. */
export function prepareNode(defer, config, options = {}) {
  return new Node(defer, config, options);
}

export async function startNode(defer, config, options) {
  return (await prepareNode(defer, config, options).start()).waitUntilReady();
}

export async function startCluster(defer, size, config, options = {}) {
  const nodes = [];
  for (let index = 0; index < size; index++) {
    const env = {
      ...options.env,
      TIDINGS_NODE__NAME: `node-${index}`,
      TIDINGS_CLUSTER__KEY: "0123456789abcdefghijklmnopqrstuv",
      TIDINGS_CLUSTER__LISTEN: "127.0.0.1:0",
      TIDINGS_CLUSTER__SIZE: String(size),
      ...(index > 0 && { TIDINGS_CLUSTER__SEEDS: nodes[0].addresses.cluster }),
    };
    nodes.push(await prepareNode(defer, config, { ...options, env }).start());
  }
  for (const node of nodes) {
    await node.waitUntilReady();
    const seesAll = async () => (await node.metrics()).match(/^tidings_cluster_peer_in_step\{.*\} 1$/gm)?.length === size - 1;
    await until("the node has all peers", seesAll, START_TIMEOUT_MS);
  }
  return nodes;
}

/** Resolves to `connected`, the code of a rejection, or the reason for which the node closed the transport. */
export function outcomeOf(socket) {
  return new Promise((resolve) => {
    socket.once("connect", () => resolve("connected"));
    socket.once("connect_error", (error) => resolve(error.data?.code ?? error.message));
    socket.once("disconnect", (reason, details) => resolve(details?.context?.reason?.toString() ?? reason));
  });
}

/** Subscribes, and returns the joined values or the error's code. */
export async function subscribe(socket, channel, params = {}) {
  const { joined, error } = await socket.emitWithAck(`subscribe:${channel}`, params);
  return joined ?? error.code;
}

/** Serves `handler(request, body)`, which returns `[status, JSON body, headers]`. Returns the URL. */
export async function serveJson(defer, handler) {
  const server = createServer(async (request, response) => {
    const [status, body, headers] = await handler(request, await text(request));
    response.writeHead(status, { "content-type": "application/json", ...headers });
    response.end(typeof body === "string" ? body : JSON.stringify(body));
  });
  defer(() => server.close().closeAllConnections());
  await nextEvent(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}
