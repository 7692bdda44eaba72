// The nodes that a seed's programs share, with one bystanding client on each.
import { EventEmitter, once as nextEvent } from "node:events";
import { io } from "socket.io-client";
import { once } from "../clients/lib/check.mjs";
import { Node, spawnChild } from "../clients/lib/node.mjs";
import { Hooks } from "./hooks.mjs";
import { startEvenNetwork, startUnevenNetwork } from "./network.mjs";
import { BACKEND_NODE, CRASHING_NODE, OLDER_NODE } from "./program.mjs";
import { ADMIN_LOGIN, formatConfig } from "./setup.mjs";

const BYSTANDERS = "user:bystander";
const BURST = Array(50).fill({ room: BYSTANDERS, event: "ballast", data: "x".repeat(3000) });

/** A node with a program of its own. */
class VersionedNode extends Node {
  spawn(args, options) {
    return spawnChild(this.program, args, { cwd: this.home, env: this.env, ...options });
  }
}

export class Fleet {
  nodes = [];
  hasCrashed = false;
  #markers = new EventEmitter().setMaxListeners(0);
  #markerCount = 0;

  constructor(defer, setup, options) {
    Object.assign(this, { defer, setup, options });
  }

  get backendNode() {
    return this.nodes[BACKEND_NODE];
  }

  get liveNodes() {
    return this.nodes.filter((_, index) => !this.hasCrashed || index !== CRASHING_NODE);
  }

  isOlder(index) {
    return index === OLDER_NODE && this.options.older !== undefined;
  }

  async start() {
    const { defer, setup, options, nodes } = this;
    this.hooks = await new Hooks().start(defer);
    for (let index = 0; index < setup.nodeCount; index++) {
      const env = { TIDINGS_NODE__NAME: `node-${index}`, TIDINGS_NODE__SHARDS: String(setup.shards) };
      nodes.push(new VersionedNode(defer, formatConfig(setup, this.hooks.url), { env, hasFixedPorts: true }));
      nodes[index].program = this.isOlder(index) ? options.older : options.program;
    }
    if (setup.admin) await this.#enableAdminUi();
    if (nodes.length > 1) await this.#configureCluster();
    await Promise.all(nodes.map((node) => node.start()));
    for (const node of nodes) await (await node.waitUntilReady()).waitForPeers(nodes.length - 1);
    await Promise.all(nodes.map((node) => this.#connectBystander(node)));
    if (!setup.tail) return;
    const tail = this.backendNode.spawn(["tail", "--payloads"], { stdio: "ignore" });
    defer(() => tail.kill("SIGKILL"));
  }

  async #enableAdminUi() {
    const { stdout } = await this.backendNode.run(["hash-password", "--password-stdin"], ADMIN_LOGIN.password);
    for (const { env } of this.nodes) {
      env.TIDINGS_ADMIN_UI__ENABLED = "true";
      env.TIDINGS_ADMIN_UI__USERNAME = ADMIN_LOGIN.username;
      env.TIDINGS_ADMIN_UI__PASSWORD_HASH = stdout.trim();
      env.TIDINGS_ADMIN_UI__MODE = this.setup.admin;
    }
  }

  async #configureCluster() {
    const { defer, setup, options, nodes } = this;
    const startNetwork = setup.shape === "uneven" ? startUnevenNetwork : startEvenNetwork;
    const advertised = await startNetwork(defer, nodes, options.emulator, setup.rttMs);
    for (const [index, node] of nodes.entries()) {
      node.joinCluster(index, []);
      node.env.TIDINGS_CLUSTER__SEEDS = advertised.join();
      node.env.TIDINGS_CLUSTER__ADVERTISE = advertised[index];
      node.env.TIDINGS_CLUSTER__SIZE = String(nodes.length);
    }
  }

  async #connectBystander(node) {
    const auth = await node.session("bystander");
    const socket = io(node.url, { auth, transports: ["websocket"], forceNew: true, reconnection: false });
    this.defer(() => socket.disconnect());
    socket.on("marker", (id) => this.#markers.emit(`${node.host} ${id}`));
    await once(socket, "connect");
  }

  /** Calls `emit(room, event, id)`, and awaits that event on all nodes. */
  async sendMarker(emit) {
    const id = ++this.#markerCount;
    emit(BYSTANDERS, "marker", id);
    await Promise.all(this.liveNodes.map(({ host }) => nextEvent(this.#markers, `${host} ${id}`)));
  }

  async burst() {
    await this.backendNode.api("POST", "/emit/batch", BURST);
  }

  async crash() {
    this.hasCrashed = true;
    this.timeoutsAtCrash = await this.countOrderingTimeouts();
    await this.nodes[CRASHING_NODE].stop("SIGKILL");
  }

  /** Returns how often the nodes have given up waiting for earlier events. */
  async countOrderingTimeouts() {
    const metrics = await Promise.all(this.liveNodes.map((node) => node.metrics()));
    const samples = [...metrics.join("\n").matchAll(/^tidings_ordering_timeouts_total\S* (\d+)/gm)];
    return samples.reduce((sum, [, value]) => sum + Number(value), 0);
  }
}
