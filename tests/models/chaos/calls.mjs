// A backend that sends joins and logouts through `Api` to a faulty node. A call may fail. One that
// succeeds must have taken effect at the clients of a healthy node, the witness.
import { until } from "../../clients/lib/check.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { DirectClient } from "./direct_client.mjs";
import { API_KEY } from "./machine.mjs";
import { LIVE_CHANNEL } from "./shared_room.mjs";
import { log, POLL_INTERVAL_MS } from "./support.mjs";

/** Shorter than the time for which a restarted node's API is open before it has met its peers. */
const JOIN_INTERVAL_MS = 400;
/** Each logout needs a new client. */
const LOGOUT_INTERVAL_MS = 1300;
const TIMEOUT_MS = 30_000;

const { Api, ApiError } = await installed("emitter", "api");
const waitFor = (what, probe) => until(what, probe, TIMEOUT_MS, POLL_INTERVAL_MS);

let nameCount = 0;
const newName = (kind) => `${kind}-${++nameCount}`;

export class Calls {
  #unaudited = [];

  constructor(fleet, backend, checks) {
    this.context = { fleet, backend, checks };
  }

  /** Calls the first of the `faulty` machines during `action`, if the others have a quorum. */
  async sendDuring(faulty, action) {
    const { fleet } = this.context;
    // Otherwise the witness may be the one that counts as dead, and a join need not reach it.
    if (2 * faulty.length >= fleet.machines.length) return action();
    const series = new CallSeries(this.context, faulty[0], fleet.except(...faulty)[0]);
    this.#unaudited.push(series);
    await series.start();
    await action();
    series.stop();
  }

  /** Waits for the remaining calls and their effects. All faults must be repaired. */
  async audit() {
    for (const series of this.#unaudited.splice(0)) await series.auditAndClose();
  }
}

/** The calls to one node during one fault. */
class CallSeries {
  /** A client of the witness that joins every room, and gets every event. */
  #observer;
  #clients = [];
  #loggedOut = [];
  #timers = [];
  #pending = [];
  #counts = { join: { sent: 0, confirmed: 0 }, logout: { sent: 0, confirmed: 0 } };

  constructor({ fleet, backend, checks }, target, witness) {
    Object.assign(this, { fleet, backend, checks, target, witness });
  }

  async start() {
    this.#observer = await this.#connect("observer");
    this.#timers = [
      setInterval(() => this.#pending.push(this.#join()), JOIN_INTERVAL_MS),
      setInterval(() => this.#pending.push(this.#logOut()), LOGOUT_INTERVAL_MS),
    ];
  }

  stop() {
    this.#timers.forEach(clearInterval);
  }

  async auditAndClose() {
    await Promise.all(this.#pending);
    const summary = Object.entries(this.#counts).map(([kind, it]) => `${it.confirmed} of ${it.sent} ${kind}s`);
    log(`  Api confirmed ${summary.join(" and ")} that began at ${this.target}`);
    await waitFor(`a join at the repaired ${this.target} succeeds`, () => this.#join());
    await waitFor(`a logout at the repaired ${this.target} succeeds`, () => this.#logOut());
    // The repair must not have let anybody back in.
    await this.#expectNoEvent(this.#loggedOut);
    this.#clients.forEach(({ socket }) => socket.close());
  }

  /** Returns whether the call succeeded. */
  async #join() {
    const observer = this.#observer;
    const { connected, io } = observer.socket;
    const { engine } = io;
    if (!connected) return false;
    const room = `${LIVE_CHANNEL}:${newName("joined")}`;
    if (!(await this.#call("join", observer, room, (api) => api.join(room, { users: [observer.name] })))) return false;
    // An offline client is not added, and misses live events.
    const hasReconnected = () => !observer.socket.connected || io.engine !== engine;
    const event = await this.#postUntilObserved({ rooms: [room] });
    if (!observer.received.has(event) && !hasReconnected()) {
      this.checks.report(`a confirmed join to ${room} through ${this.target} did not add ${observer.name} at ${this.witness}`);
    }
    return true;
  }

  /** Returns whether the call succeeded. */
  async #logOut() {
    const client = await this.#connect("leaver");
    const { userId, sessionID } = client.socket.auth;
    const endsAll = this.#counts.logout.sent % 4 < 2;
    const send = (api) => (endsAll ? api.logOutUser(userId) : api.deleteSession(sessionID));
    if (!(await this.#call("logout", client, endsAll ? "the user" : "the session", send))) return false;
    this.#loggedOut.push(client);
    await this.#expectNoEvent([client]);
    return true;
  }

  /** Every other call has only the faulty node's address. The rest may move on to the other nodes. */
  async #call(kind, client, subject, send) {
    const counts = this.#counts[kind];
    const machines = counts.sent++ % 2 === 0 ? [this.target] : [this.target, ...this.fleet.except(this.target)];
    const api = new Api({ url: machines.map(({ address }) => `http://${address}:8081`), key: API_KEY });
    client.record(`${kind} of ${subject} begins at ${machines}`);
    try {
      client.record(`${kind} of ${subject} succeeded: ${JSON.stringify(await send(api))}`);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      client.record(`${kind} of ${subject} failed with ${error.code}: ${error.message}`);
      return false;
    }
    counts.confirmed += 1;
    return true;
  }

  async #expectNoEvent(clients) {
    const event = await this.#postUntilObserved({ users: clients.map(({ name }) => name) });
    for (const { name } of clients.filter(({ received }) => received.has(event))) {
      this.checks.report(`${name} at ${this.witness} got an event after a confirmed logout through ${this.target}`);
    }
  }

  /** Emits an event at the witness, and waits until a later one has reached the observer. Returns the first. */
  async #postUntilObserved(recipients) {
    const [event, marker] = [newName("event"), newName("marker")];
    await waitFor(`${this.witness} accepts ${event}`, () => this.#post(recipients, event));
    await this.#postUntilReceived(this.#observer, marker);
    return event;
  }

  #postUntilReceived({ name, received }, data) {
    const isReceived = async () => received.has(data) || void (await this.#post({ user: name }, data));
    return waitFor(`${name} at ${this.witness} gets ${data}`, isReceived);
  }

  async #post(recipients, data) {
    return (await this.witness.request("/api/v1/emit", { ...recipients, event: "post", data })).code === 202;
  }

  /** Returns a new user's client of the witness, once it receives events. */
  async #connect(role) {
    const client = new DirectClient(this.witness, await this.backend.createSession(newName(role), this.witness));
    this.#clients.push(client);
    this.backend.directClients.push(client);
    await this.#postUntilReceived(client, "welcome");
    return client;
  }
}
