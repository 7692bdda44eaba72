// The nodes and the application behind them. A room's state is a counter, and each event has its next value.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { until } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startCluster } from "../../clients/lib/node.mjs";
import { JWT_CONFIG, SECRET } from "../../clients/lib/tokens.mjs";

const RETRY_TIMEOUT_MS = 60_000;

export const CHANNELS = {
  chat: { class: "recoverable", history: true, window: "1h" },
  team: { class: "recoverable", history: true, window: "1h", "params.id.claim": "teams" },
  board: { class: "recoverable" },
  price: { class: "conflated" },
  feed: { class: "live" },
  lobby: { class: "live", presence: true },
};
export const IDS = ["a", "b", "c"];
export const roomNames = (channel, ids = IDS) => ids.map((id) => `${channel}:${id}`);
export const ROOMS = Object.keys(CHANNELS).flatMap((channel) => roomNames(channel));

function createConfig(hookUrl) {
  const channels = Object.entries(CHANNELS).flatMap(([name, settings]) => [
    `[channels.${name}]\nrooms = ["${name}:{id}"]\nopen = true`,
    ...Object.entries(settings).map(([key, value]) => `${key} = ${JSON.stringify(value)}`),
  ]);
  const hook = `[[hooks]]\nurl = "${hookUrl}"\nsecret = "${SECRET}"\nevents = ["snapshot:board"]`;
  return ['drain.spread = "200ms"', JWT_CONFIG, ...channels, hook].join("\n");
}

export class Backend {
  /** The application's database, which changes before the event is emitted. */
  counters = Object.fromEntries(ROOMS.map((room) => [room, 0]));
  /** The values whose emits have been acknowledged. */
  emitted = { ...this.counters };
  #restarting;

  async start(defer, size) {
    const answer = ({ id, rooms }) => ({ id, snapshot: this.load(rooms) });
    const hookUrl = await serveJson(defer, (_, body) => [200, { results: JSON.parse(body).events.map(answer) }]);
    this.nodes = await startCluster(defer, size, createConfig(hookUrl), { hasFixedPorts: true });
    for (const id of IDS) {
      const isKept = async () => (await this.call("POST", "/emit", { room: `chat:probe-${id}`, event: "probe" })).kept;
      await until("events are replicated", isKept, RETRY_TIMEOUT_MS);
    }
    return this;
  }

  get readyNodes() {
    return this.nodes.filter((node) => node !== this.#restarting);
  }

  load(rooms) {
    return Object.fromEntries(rooms.map((room) => [room, this.counters[room]]));
  }

  /** Changes a room's state. Calls for one room must not overlap. */
  async publish(room) {
    const value = ++this.counters[room];
    await this.call("POST", "/emit", { id: randomUUID(), room, event: "changed", data: { room, value } });
    this.emitted[room] = value;
  }

  /** Calls the API of the first node, and retries while it is unavailable. */
  async call(method, path, body) {
    const attempt = async () => {
      const response = await this.nodes[0].request(method, `/api/v1${path}`, body);
      const text = await response.text();
      return response.status !== 503 && { ok: response.ok, text };
    };
    const { ok, text } = await until(`${path} is answered`, () => attempt().catch(() => false), RETRY_TIMEOUT_MS, 100);
    assert.ok(ok, `${path}: ${text}`);
    return JSON.parse(text);
  }

  /** Restarts a node. A cluster's first node stays, since live events that it has accepted could die with it. */
  async restart(signal) {
    this.#restarting = this.nodes.at(-1);
    await this.#restarting.restart(signal);
    for (const node of this.nodes) await node.waitForPeers(this.nodes.length - 1);
    this.#restarting = undefined;
  }
}
