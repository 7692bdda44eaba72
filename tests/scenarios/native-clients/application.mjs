// An application whose users each have numbered events on several channels, and a check of what they received.
import assert from "node:assert/strict";
import { until } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

/** The channels that clients subscribe to. One user's rooms share a slot, and so a position in the offset. */
export const CHANNELS = { orders: {}, inbox: {} };

/** Clients are in the channel `user` from their connect, so its events can precede every reply. */
export const CONFIG = JWT_CONFIG + ["orders", "inbox", "user"]
  .map((name) => `[channels.${name}]\nrooms = ["${name}:{user}"]\nclass = "recoverable"\n`)
  .join("");

export class User {
  /** The last number of each channel, which is the state that a reload fetches. */
  state = { orders: 0, inbox: 0, user: 0 };
  received = { orders: [], inbox: [], user: [] };
  reloads = [];
  tokenCount = 0;
  claims = {};
  stopReason;

  constructor(name, nodes) {
    Object.assign(this, { name, nodes });
  }

  /** Emits a channel's next event, and retries at each node in turn until it is kept. */
  async emit(channel) {
    const data = ++this.state[channel];
    const body = { room: `${channel}:${this.name}`, event: channel, data, id: `${channel}-${this.name}-${data}` };
    let attempt = 0;
    const send = () => this.nodes[attempt++ % this.nodes.length].api("POST", "/emit", body).then(({ kept }) => kept, () => false);
    await until("the event is kept", send, 60_000);
  }

  record({ event, data, reload, stop }) {
    if (reload) this.reloads.push(reload);
    this.received[event]?.push(data);
    this.stopReason ??= stop;
  }

  /** Returns the events that the client has neither received nor reloaded. */
  missing() {
    return Object.entries(this.state).flatMap(([channel, last]) => {
      const [reloaded, received] = [this.reloads.at(-1)?.[channel] ?? 0, new Set(this.received[channel])];
      const due = Array.from({ length: last - reloaded }, (_, index) => reloaded + index + 1);
      return due.filter((number) => !received.has(number)).map((number) => `${channel} ${number}`);
    });
  }

  /** Waits until nothing is missing, and checks that nothing came twice or out of order. */
  async catchUp() {
    const problem = () => `${this.name} has reloaded ${this.reloads.length} times, and lacks [${this.missing()}]`;
    await until(problem, () => this.reloads.length > 0 && this.missing().length === 0, 60_000);
    for (const numbers of Object.values(this.received)) {
      assert.ok(numbers.every((number, index) => index === 0 || number > numbers[index - 1]), `${this.name} got ${numbers}`);
    }
  }
}

/** Serves each user's token and state, and returns the URL. */
export function serveBackend(defer, users) {
  return serveJson(defer, ({ url }) => {
    const [, route, name] = url.split("/");
    const user = users.find((it) => it.name === name);
    if (route === "state") return [200, user.state];
    user.tokenCount++;
    return [200, hs256({ sub: name, ...user.claims })];
  });
}
