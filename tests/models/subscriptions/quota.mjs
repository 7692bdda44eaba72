// One user's devices subscribe, are added to rooms, go offline and recover. Their rooms must match a model of the limit.
import assert from "node:assert/strict";
import { until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, roomsOf, takeOffline } from "../../clients/lib/clients.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";

/** The default of `subscriptions_per_user`. */
const LIMIT = 50;
const DEVICE_COUNT = 3;
const SHARED_IDS = Array.from({ length: 2 * LIMIT }, (_, index) => `shared-${index}`);
const RECONNECT_TIMEOUT_MS = 60_000;

export class QuotaModel {
  /** Each is `{ socket, node, rooms, assigned }`, with rooms as ids of the channel `chat`. An offline one has no node. */
  #devices = [];
  #lastUniqueId = 0;

  constructor(backend, random, log) {
    Object.assign(this, { backend, random, log });
  }

  async start() {
    for (let index = 0; index < DEVICE_COUNT; index++) {
      const node = this.backend.nodes[index % this.backend.nodes.length];
      const socket = await connectClient(node, hs256({ sub: "quota" }));
      this.#devices.push({ socket, node, rooms: new Set(), assigned: new Set() });
    }
    return this;
  }

  /** Takes random steps. Fewer than 60 in a minute stay within the user's rate limits. */
  async run(steps) {
    for (let step = 0; step < steps; step++) {
      const device = this.random.pick(this.#devices);
      await this.random.weighted(
        [!device.node && 1, () => this.#return(device)],
        [device.node ? 5 : 0, () => this.#subscribe(device)],
        [device.node && device.rooms.size > 0 ? 1 : 0, () => this.#unsubscribe(device)],
        [device.node ? 2 : 0, () => this.#assign(device)],
        [device.node ? 3 : 0, () => this.#goOffline(device)],
      );
      await this.#verify();
    }
  }

  /** Restarts a node, after which its devices must recover. */
  async restart(signal) {
    const moved = this.#devices.filter(({ node }) => node === this.backend.nodes.at(-1));
    this.log("quota restart", signal);
    await this.backend.restart(signal);
    for (const device of moved) device.node = undefined;
    for (const device of moved) {
      await until("the device has noticed", () => !device.socket.connected);
      assert.ok(await this.#return(device), "a restart cost a recovery");
    }
    await this.#verify();
  }

  /** Returns the rooms that count if `devices` are online. */
  #counted(devices = this.#devices.filter(({ node }) => node)) {
    return new Set(devices.flatMap(({ rooms, assigned }) => [...rooms].filter((id) => !assigned.has(id))));
  }

  async #subscribe(device) {
    // Two new rooms make it a list at every node. A single one may pass on counts that are 0.4 s old.
    const unique = [1, 2].map(() => `unique-${++this.#lastUniqueId}`);
    const ids = [...new Set([...this.random.list(5, 35, () => this.random.pick(SHARED_IDS)), ...unique])];
    const counted = this.#counted();
    const expected = ids.filter((id) => device.assigned.has(id) || counted.has(id) || (counted.size < LIMIT && counted.add(id)));
    this.log("quota subscribe", this.#devices.indexOf(device), ids);
    const { joined = [], error } = await device.socket.emitWithAck("subscribe:chat", { ids });
    assert.deepEqual([joined, error?.code], [expected, expected.length > 0 ? undefined : "subscription_limit"]);
    for (const id of joined) device.rooms.add(id);
  }

  async #unsubscribe(device) {
    const ids = [...new Set(this.random.list(1, 20, () => this.random.pick([...device.rooms])))];
    this.log("quota unsubscribe", this.#devices.indexOf(device), ids);
    assert.ok((await device.socket.emitWithAck("unsubscribe:chat", { ids })).ok);
    for (const id of ids) for (const set of [device.rooms, device.assigned]) set.delete(id);
  }

  async #assign(device) {
    const ids = this.random.list(1, 12, () => this.random.pick([...SHARED_IDS, ...device.rooms]));
    this.log("quota assign", this.#devices.indexOf(device), ids);
    for (const id of ids) {
      await this.backend.call("POST", `/rooms/chat:${id}/join`, { sockets: [device.socket.id] });
      for (const set of [device.rooms, device.assigned]) set.add(id);
    }
  }

  async #goOffline(device) {
    this.log("quota offline", this.#devices.indexOf(device));
    await takeOffline(device.node, device.socket);
    device.node = undefined;
  }

  /** Returns whether the device has recovered. */
  async #return(device) {
    const node = this.random.pick(this.backend.nodes);
    const fits = this.#counted(this.#devices.filter((it) => it.node || it === device)).size <= LIMIT;
    this.log("quota return", this.#devices.indexOf(device), node.url, fits);
    await until("the device connects", async () => (await reconnect(node, device.socket)) === "connected", RECONNECT_TIMEOUT_MS, 1000);
    assert.equal(device.socket.recovered, fits, `the device's ${device.rooms.size} rooms`);
    device.node = node;
    if (!fits) for (const set of [device.rooms, device.assigned]) set.clear();
    return fits;
  }

  async #verify() {
    for (const { node, socket, rooms } of this.#devices.filter((it) => it.node)) {
      assert.deepEqual(await roomsOf(node, socket), [...rooms].map((id) => `chat:${id}`).sort());
    }
  }
}
