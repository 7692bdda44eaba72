// An application's backend. It emits numbered events to each client's rooms through the load
// balancer, and retries each with the same id until a node accepts it.
import { Client } from "./client.mjs";
import { now, sleep, sleepUntilTick } from "./support.mjs";

const EMIT_INTERVAL_MS = { trades: 500, orders: 1500 };
const RETRY_DELAY_MS = 300;
/** Far longer than any step of a clock. */
const SESSION_TTL_SECONDS = 7 * 24 * 3600;

export class Backend {
  clients = [];
  /** The members of shared rooms, whose timelines explain a failure too. */
  directClients = [];
  /** All requests to emit: `{ event, machine, sentAt, answeredAt, code, kept }`. */
  requests = [];
  /** The channels that are recoverable on all nodes. */
  recoverableChannels = new Set(["trades"]);

  constructor(fleet) {
    this.fleet = fleet;
  }

  /** Logs a user in, by default through the load balancer. Returns a client's `auth`. */
  async createSession(userId, machine) {
    machine ??= await this.fleet.route();
    const session = { userId, ttl: SESSION_TTL_SECONDS };
    const { code, body } = await machine.request("/api/v1/sessions", session, 30_000);
    if (code !== 201) throw new Error(`failed to create a session: ${code}`);
    return { userId, sessionID: body.sessionID };
  }

  /** Logs a user in, connects a client and starts emitting to it. */
  async addUser(userId) {
    const client = new Client(await this.createSession(userId), this.fleet);
    this.clients.push(client);
    client.comeOnline();
    Object.keys(EMIT_INTERVAL_MS).forEach((channel) => this.#emitForever(client, channel));
  }

  /** Stops expecting recovery in a channel, also of the events that were emitted already. */
  expectNoRecovery(channel) {
    this.recoverableChannels.delete(channel);
    for (const { event } of this.requests) event.isRecoverable &&= event.channel !== channel;
  }

  async #emitForever(client, channel) {
    for (let number = 0; ; number += 1) {
      await sleepUntilTick(EMIT_INTERVAL_MS[channel]);
      const event = {
        client,
        channel,
        payload: `<${channel}/${client.name}/${number}>`,
        isRecoverable: this.recoverableChannels.has(channel),
        requests: [],
      };
      client.subscriptions.get(channel)?.emitted.push(event);
      while (!(await this.#tryEmit(event))) await sleep(RETRY_DELAY_MS);
    }
  }

  async #tryEmit(event) {
    const { client, channel, payload } = event;
    const machine = await this.fleet.route();
    const request = { event, machine, sentAt: now() };
    this.requests.push(request);
    event.requests.push(request);
    const emit = { room: `${channel}:${client.name}`, event: channel, data: payload, id: payload };
    const { code, body } = await machine.request("/api/v1/emit", emit);
    Object.assign(request, { answeredAt: now(), code, kept: body.kept });
    client.record(`emitted ${payload} at ${machine}: ${code} ${JSON.stringify(body)}`);
    return code === 202;
  }
}
