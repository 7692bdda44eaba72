// The nodes that a seed's programs share, with one bystanding client on each.
import { EventEmitter, once as nextEvent } from "node:events";
import { io } from "socket.io-client";
import { once } from "../../clients/lib/check.mjs";
import { buildCoresLibrary } from "../../clients/lib/cores.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { Hooks } from "./hooks.mjs";
import { startEvenNetwork, startUnevenNetwork } from "../../clients/lib/delayed-network.mjs";
import { BACKEND_NODE, CRASHING_NODE, CROWDS, OLDER_NODE } from "./program.mjs";
import { RefusingHook } from "./refusing-hook.mjs";
import { ADMIN_LOGIN, formatConfig } from "./setup.mjs";

const BYSTANDERS = "user:bystander";
const BURST = Array(50).fill({ room: BYSTANDERS, event: "ballast", data: "x".repeat(3000) });

export class Fleet {
  nodes = [];
  hasLostNode = false;
  #markers = new EventEmitter().setMaxListeners(0);
  #markerCount = 0;

  constructor(defer, setup, options) {
    Object.assign(this, { defer, setup, options });
  }

  get backendNode() {
    return this.nodes[BACKEND_NODE];
  }

  get hasCrashed() {
    return this.hasLostNode && this.setup.stopSignal === "SIGKILL";
  }

  get liveNodes() {
    return this.nodes.filter((_, index) => !this.hasLostNode || index !== CRASHING_NODE);
  }

  isOlder(index) {
    return index === OLDER_NODE && this.options.older !== undefined;
  }

  async start() {
    const { defer, setup, options, nodes } = this;
    this.hooks = await new Hooks().start(defer);
    this.refusingHook = await new RefusingHook().start(defer);
    const LD_PRELOAD = setup.cores && buildCoresLibrary(setup.cores);
    for (let index = 0; index < setup.nodeCount; index++) {
      const env = { TIDINGS_NODE__NAME: `node-${index}`, TIDINGS_NODE__SHARDS: String(setup.shards[index]), LD_PRELOAD };
      nodes.push(new Node(defer, formatConfig(setup, this.hooks.url, this.refusingHook.url), { env, hasFixedPorts: true }));
      nodes[index].program = options.older ?? options.program;
    }
    if (setup.admin) await this.#enableAdminUi();
    if (nodes.length > 1) await this.#configureCluster();
    await Promise.all(nodes.map((node) => node.start()));
    if (options.older) await this.#upgradeAllButOne();
    for (const node of nodes) await (await node.waitUntilReady()).waitForPeers(nodes.length - 1);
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

  /** Creates the mixed cluster by an upgrade, because different versions cannot start a new cluster together. */
  async #upgradeAllButOne() {
    for (const [index, node] of this.nodes.entries()) {
      if (this.isOlder(index)) continue;
      await waitUntilReplicated(this.nodes);
      await node.stop();
      node.program = this.options.program;
      await node.start();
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

  /** Call once a linked namespace has its servers. */
  async connectBystanders() {
    for (const node of this.nodes) {
      const socket = await this.#connect(node, await node.session("bystander"));
      socket.on("marker", (id) => this.#markers.emit(`${node.host} ${id}`));
      socket.on("disconnect", (reason) => {
        if (socket.active && this.liveNodes.includes(node)) console.log(`  the bystander on ${node.host} was disconnected: ${reason}`);
      });
    }
    const { backendNode } = this;
    const auth = await backendNode.session("crowd");
    const crowd = await Promise.all(Array.from({ length: Math.max(...CROWDS) }, () => this.#connect(backendNode, auth)));
    for (const size of CROWDS) await backendNode.api("POST", `/rooms/crowd:${size}/join`, { sockets: crowd.slice(0, size).map(({ id }) => id) });
  }

  async #connect(node, auth) {
    // `ws` inflates one message per turn of the event loop, so markers would wait behind bursts on a busy machine.
    const socket = io(node.url, { auth, transports: ["websocket"], forceNew: true, reconnection: false, perMessageDeflate: false });
    this.defer(() => socket.disconnect());
    await once(socket, "connect");
    return socket;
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
    this.hasLostNode = true;
    this.timeoutsAtCrash = await this.countOrderingTimeouts();
    const stopped = this.nodes[CRASHING_NODE].stop(this.setup.stopSignal);
    // The programs go on during a drain.
    if (this.hasCrashed) await stopped;
  }

  /** Returns how often the nodes have given up waiting for earlier events. */
  async countOrderingTimeouts() {
    const metrics = await Promise.all(this.liveNodes.map((node) => node.metrics()));
    const samples = [...metrics.join("\n").matchAll(/^tidings_ordering_timeouts_total\S* (\d+)/gm)];
    return samples.reduce((sum, [, value]) => sum + Number(value), 0);
  }
}
