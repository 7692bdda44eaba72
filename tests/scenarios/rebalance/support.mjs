// Nodes and clients for the tests of `tidings cluster rebalance`.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { io } from "socket.io-client";
import { collect, once, until } from "../../clients/lib/check.mjs";
import { Node } from "../../clients/lib/node.mjs";

export const TIMEOUT_MS = 45_000;

const CONFIG = `
[channels.feed]
rooms = ["feed:{id}"]
open = true
class = "recoverable"
[limits]
`;

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

export class Cluster {
  nodes = [];
  sockets = [];

  constructor(defer, env = {}) {
    this.defer = defer;
    this.env = env;
  }

  /** Starts nodes, which keep their ports when they restart. */
  async grow(count, env = {}) {
    for (let added = 0; added < count; added++) {
      const node = new Node(this.defer, `${CONFIG}connections_per_minute_per_ip = 0\n`, {
        env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: undefined, ...this.env, ...env },
      });
      node.joinCluster(this.nodes.length, this.nodes.slice(0, 1));
      this.nodes.push(await node.start());
      node.env.TIDINGS_LISTEN__PUBLIC = node.addresses.public;
      node.env.TIDINGS_CLUSTER__LISTEN = node.addresses.cluster;
    }
    await Promise.all(this.nodes.map((node) => node.waitUntilReady()));
    return this;
  }

  /** Restores the default of ten handshakes per minute, which all clients share. */
  async enableRateLimits() {
    for (const node of this.nodes) {
      writeFileSync(join(node.home, "tidings.toml"), CONFIG);
      assert.match((await node.run(["reload"])).stdout, /connections_per_minute_per_ip/);
    }
  }

  /** Connects a new user to `url`, in the recoverable rooms `feed:all` and `feed:USER`. */
  async connect(url, user, options) {
    const auth = await this.nodes[0].session(user);
    const socket = io(url, { auth, forceNew: true, ...options });
    this.defer(() => socket.close());
    this.sockets.push(socket);
    await once(socket, "connect", TIMEOUT_MS);
    for (const id of ["all", user]) assert.ok((await socket.emitWithAck("subscribe:feed", { id })).ok);
    Object.assign(socket, { user, recoveries: [], errors: collect(socket, "connect_error") });
    socket.on("connect", () => socket.recoveries.push(Boolean(socket.recovered)));
    return socket;
  }

  /** Returns each node's own count of its clients. */
  loads() {
    return Promise.all(this.nodes.map(async (node) => (await node.api("GET", "/cluster")).node.connections));
  }

  /** Returns the number of connections that rebalances have closed on the running nodes. */
  async closedCount() {
    const pages = await Promise.all(this.nodes.map((node) => node.metrics()));
    return sum(pages.map((page) => Number(page.match(/^tidings_cluster_rebalanced_clients_total (\d+)/m)[1])));
  }

  async waitForGossip() {
    for (const node of this.nodes) {
      const seesAll = async () => {
        const { node: own, peers } = await node.api("GET", "/cluster");
        const loads = [own, ...peers].map((it) => it.connections);
        return loads.length === this.nodes.length && sum(loads) === this.sockets.length;
      };
      await until("gossip has spread the loads", seesAll, TIMEOUT_MS);
    }
  }

  /** Waits until all clients are connected. Returns `socket.recovered` of every reconnect. */
  async recoveries() {
    await until("all clients are connected", () => this.sockets.every((it) => it.connected), TIMEOUT_MS);
    return this.sockets.flatMap((it) => it.recoveries);
  }
}

export const rebalance = (node, ...options) => node.run(["cluster", "rebalance", ...options]);
