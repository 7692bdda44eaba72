// A sender that neither waits for answers nor retries, as linked servers and Redis emitters do.
// A node that accepts such an event is responsible for it.
import { LinkedServer, RedisEmitter } from "./connections.mjs";
import { now, sleepUntilTick } from "./support.mjs";

export const PUBLISHER_CHANNEL = "alerts";
/** The kinds of connection that emit all the time. */
export const STEADY_CONNECTIONS = [LinkedServer, RedisEmitter];
const EMIT_INTERVAL_MS = 500;
/** Events after which a room's sender asks the load balancer again, so that new nodes get some. */
const EVENTS_PER_ROUTE = 20;

export class Publisher {
  /** All events: `{ client, channel, payload, connection, machine, boot, sentAt, acceptedAt }`. */
  events = [];
  /** The latest connection of each kind to each machine. */
  #connections = new Map();

  constructor(fleet) {
    this.fleet = fleet;
  }

  /** Starts emitting to these clients, each through one kind of connection. */
  start(clients) {
    for (const [index, client] of clients.entries()) {
      this.#emitForever(STEADY_CONNECTIONS[index % STEADY_CONNECTIONS.length], client);
    }
  }

  /** Emits an event of this size to each recipient at once. Returns how many were accepted. */
  async burst(Connection, machine, recipients, bytes) {
    const events = await this.#emit(Connection, machine, recipients, "x".repeat(bytes));
    return events.filter(({ acceptedAt }) => acceptedAt).length;
  }

  async #emitForever(Connection, client) {
    for (let count = 0, machine; ; count += 1) {
      await sleepUntilTick(EMIT_INTERVAL_MS);
      const isUsable = this.fleet.machines.includes(machine) && machine.isReady;
      if (!isUsable || count % EVENTS_PER_ROUTE === 0) machine = await this.fleet.route();
      this.#emit(Connection, machine, [client], "");
    }
  }

  async #emit(Connection, machine, recipients, padding) {
    const connection = this.#connect(Connection, machine);
    const events = recipients.map((client) => this.#addEvent(client, connection, machine));
    const toEmit = ({ client, channel, payload }) => ({
      room: `${channel}:${client.name}`,
      event: channel,
      args: [payload, padding],
    });
    for (const [index, answer] of connection.emit(events.map(toEmit)).entries()) {
      const [event, isAccepted] = [events[index], await answer];
      if (isAccepted) event.acceptedAt = now();
      const outcome = `accepted: ${isAccepted}, after ${Math.round(now() - event.sentAt)} ms`;
      event.client.record(`emitted ${event.payload} at ${machine}: ${outcome}`);
    }
    return events;
  }

  #addEvent(client, connection, machine) {
    const channel = PUBLISHER_CHANNEL;
    const payload = `<${connection.constructor.name}/${client.name}/${this.events.length}>`;
    const event = { client, channel, payload, connection, machine, boot: machine.boot, sentAt: now() };
    this.events.push(event);
    client.subscriptions.get(channel)?.emitted.push(event);
    return event;
  }

  #connect(Connection, machine) {
    const key = `${Connection.name} ${machine}`;
    if (this.#connections.get(key)?.isClosed ?? true) this.#connections.set(key, new Connection(machine));
    return this.#connections.get(key);
  }
}
