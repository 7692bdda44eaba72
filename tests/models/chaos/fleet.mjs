// The machines, their settings, the network between them and the load balancer in front of them.
import { execFileSync } from "node:child_process";
import { ARCHIVE_CHANNELS } from "../../clients/lib/archive.mjs";
import { until } from "../../clients/lib/check.mjs";
import { buildCoresLibrary, LARGE_MACHINE_CORES } from "../../clients/lib/cores.mjs";
import { buildSlowSyncLibrary } from "./disk.mjs";
import { Machine } from "./machine.mjs";
import { execute, inParallel, sleep } from "./support.mjs";

/** `cluster.size`. */
export const MIN_CLUSTER_SIZE = 3;
export const MAX_CLUSTER_SIZE = 5;
/** A namespace without recovery, whose clients need no slot. */
export const PLAIN_NAMESPACE = "/plain";
const PROBE_INTERVAL_MS = 500;
const ROUTE_INTERVAL_MS = 100;

export class Fleet {
  machines = [];
  /** Whether nodes get a `[cluster]` section at their next start. */
  isClustered = false;
  /** `cluster.require_quorum`. */
  requiresQuorum = false;
  /** `engine.ping_timeout`. After a longer pause, a node closes its connections. */
  pingTimeout = "5s";
  /** The class that the channel `orders` gets at a node's next start. */
  ordersClass = "live";
  /** The number of addresses by which the seeds lead to each machine. */
  addressCount = 1;
  #machinesAdded = 0;
  /** Returns the `shardCount` and the preloaded `libraries` of a new machine. */
  #drawSize = () => ({ shardCount: 2, libraries: [] });

  constructor(program, logDir, random, network) {
    if (process.pid !== 1) throw new Error("not in namespaces of its own: use tests/models/chaos/run");
    execFileSync("ip", ["link", "set", "lo", "up"]);
    // libfaketime names shared memory after process ids, which are the same in every seed.
    for (const dir of ["/run", "/dev/shm"]) execFileSync("mount", ["-t", "tmpfs", "tmpfs", dir]);
    buildSlowSyncLibrary();
    this.program = program;
    this.logDir = logDir;
    this.random = random;
    this.network = network;
  }

  /** Gives all later machines many cores, and each of them 1 to 16 shards. */
  useLargeMachines(random) {
    const libraries = [buildCoresLibrary(LARGE_MACHINE_CORES, "/run")];
    this.#drawSize = () => ({ shardCount: random.integer(1, 16), libraries });
  }

  /** Adds machines with empty disks, without starting their nodes. */
  add(count) {
    const create = () => new Machine(++this.#machinesAdded, this.program, this.logDir, this.addressCount, this.#drawSize());
    const added = Array.from({ length: count }, create);
    this.machines = [...this.machines, ...added];
    added.forEach((machine) => this.network.add(machine));
    added.forEach((machine) => this.#probeUntilRemoved(machine));
    return added;
  }

  remove(...machines) {
    this.machines = this.except(...machines);
  }

  except(...machines) {
    return this.machines.filter((machine) => !machines.includes(machine));
  }

  /** Starts nodes with the current settings, without waiting for them. */
  launch(...machines) {
    machines.forEach((machine) => machine.start(this.#settings(machine)));
  }

  /** Starts nodes with the current settings, and waits until they are ready. */
  start(...machines) {
    this.launch(...machines);
    return inParallel(machines, (machine) => machine.waitUntilReady());
  }

  /** Stops nodes with SIGTERM. Each must complete its handover. */
  drain(...machines) {
    return inParallel(machines, async (machine) => {
      const code = await machine.stop();
      if (code !== 0) throw new Error(`${machine} ended its drain with ${code}`);
    });
  }

  async restart(machine) {
    await this.drain(machine);
    await this.start(machine);
  }

  /** Returns a ready machine, as a load balancer does. Waits if there is none. */
  route() {
    const pickReady = () => {
      const ready = this.machines.filter((machine) => machine.isInBalancer && machine.isReady);
      return ready.length > 0 && this.random.pick(ready);
    };
    // The checks decide how long an outage may last.
    return until("a machine is ready", pickReady, Infinity, ROUTE_INTERVAL_MS);
  }

  /** Drops the cluster's packets between a machine and `peers`. Returns a function that ends it. */
  async cutLinks(machine, peers) {
    const others = `{ ${peers.map((peer) => peer.address)} }`;
    const rules = `table ip ${machine} {
      chain input {
        type filter hook input priority 0
        ip protocol udp ip saddr ${machine.address} ip daddr ${others} drop
        ip protocol udp ip saddr ${others} ip daddr ${machine.address} drop
      }
    }`;
    await execute("nft", [rules]);
    return () => execute("nft", [`delete table ip ${machine}`]);
  }

  async #probeUntilRemoved(machine) {
    for (; this.machines.includes(machine); await sleep(PROBE_INTERVAL_MS)) await machine.probe();
  }

  #settings({ name, address, clusterAddress, addresses, disk, shardCount }) {
    const cluster = `
      [cluster]
      key = "chaos0test0cluster0key0123456789abcdefghij"
      listen = "${clusterAddress}"
      advertise = "${addresses[0]}"
      seeds = ${JSON.stringify(this.machines.flatMap((machine) => machine.addresses))}
      require_quorum = ${this.requiresQuorum ? '"auto"' : false}
      size = ${MIN_CLUSTER_SIZE}`;
    return `
      node = { name = "${name}", data_dir = "${disk.dataDir}", shards = ${shardCount} }
      listen = { public = "${address}:8080", private = "${address}:8081", redis = "${address}:6379" }
      engine = { ping_interval = "2s", ping_timeout = "${this.pingTimeout}" }
      limits = { connections_per_minute_per_ip = 100000 }
      drain = { spread = "500ms" }
      recovery = { window = "10m" }
      namespaces = [{ name = "/" }, { name = "${PLAIN_NAMESPACE}" }]
      channels.user = { rooms = ["user:{user}"], class = "live" }
      channels.trades = { rooms = ["trades:{user}"], class = "recoverable" }
      channels.alerts = { rooms = ["alerts:{user}"], class = "recoverable" }
      channels.jobs = { rooms = ["jobs:{user}"], class = "recoverable" }
      channels.board = { rooms = ["board:{id}"], open = true, class = "recoverable" }
      channels.lobby = { rooms = ["lobby:{id}"], open = true, class = "live" }
      channels.orders = { rooms = ["orders:{user}"], class = "${this.ordersClass}" }
      ${ARCHIVE_CHANNELS}
      ${this.isClustered ? cluster : ""}`;
  }
}
