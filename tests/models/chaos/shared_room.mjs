// A room from which a backend removes users during an outage. A removed user must get no later
// event. Every other member, also one that has rejoined, must stay or get `recovered: false`.
import { until } from "../../clients/lib/check.mjs";
import { DirectClient } from "./direct_client.mjs";
import { now, POLL_INTERVAL_MS, sleep } from "./support.mjs";

export const RECOVERABLE_CHANNEL = "board";
export const LIVE_CHANNEL = "lobby";
const POST_INTERVAL_MS = 250;
/** Time to declare a node dead, and for a few requests that each wait 3 s for it. */
const CONFIRM_TIMEOUT_MS = 15_000;
/** A client may have to wait out the longest outage. */
const SUBSCRIBE_TIMEOUT_MS = 90_000;
/** Time in which a member whose removal was missed would get another event. */
const LEAK_WINDOW_MS = 1500;
const DELIVERY_TIMEOUT_MS = 30_000;

let roomCount = 0;

export class SharedRoom {
  #id = `r${++roomCount}`;
  #members = [];
  /** By member, the number of the first event that it must not receive. */
  #firstForbidden = new Map();
  #postCount = 0;
  #isOpen = true;

  /** All events and commands go through `machine`. */
  constructor({ backend, checks }, channel, machine) {
    this.backend = backend;
    this.checks = checks;
    this.channel = channel;
    this.machine = machine;
    this.name = `${channel}:${this.#id}`;
    this.#postUntilClosed();
  }

  async addMember(role, machine) {
    const auth = await this.backend.createSession(`${this.channel}-${this.#id}-${role}`, machine);
    return this.#connect(machine, auth);
  }

  /** Replaces a member with a new client of the same user, as a reload of its page does. */
  async subscribeOnNewConnection(member) {
    member.socket.close();
    this.#members = this.#members.filter((it) => it !== member);
    const successor = await this.#connect(member.machine, member.socket.auth);
    successor.timeline.unshift(...member.timeline);
  }

  async #connect(machine, auth) {
    const member = new DirectClient(machine, auth);
    this.#members.push(member);
    this.backend.directClients.push(member);
    await this.subscribe(member);
    return member;
  }

  subscribe(member) {
    const trySubscribe = () => member.trySubscribe(this.channel, this.#id);
    return until(`${member.name} subscribes`, trySubscribe, SUBSCRIBE_TIMEOUT_MS, POLL_INTERVAL_MS);
  }

  /** Sends a `join` or `leave` once, and returns the response. */
  async send(command, members) {
    const users = members.map(({ name }) => name);
    const path = `/api/v1/rooms/${this.name}/${command}`;
    const { code, body } = await this.machine.request(path, { users }, CONFIRM_TIMEOUT_MS);
    members.forEach((it) => it.record(`${command} at ${this.machine}: ${code} ${JSON.stringify(body)}`));
    return { code, unreachable: body.unreachable ?? [] };
  }

  /** Repeats a `join` or `leave` until it is confirmed. */
  confirm(command, members) {
    const isConfirmed = async () => {
      const { code, unreachable } = await this.send(command, members);
      return code === 202 && unreachable.length === 0;
    };
    return until(`a ${command} of ${this.name} is confirmed`, isConfirmed, CONFIRM_TIMEOUT_MS, POLL_INTERVAL_MS);
  }

  forbidLaterEvents(member) {
    this.#firstForbidden.set(member, this.#postCount);
    member.record(`must not receive events from number ${this.#postCount}`);
  }

  /** Checks what each member has received, and disconnects it. The cluster must have healed. */
  async auditAndClose() {
    const firstOwed = this.#postCount;
    await sleep(LEAK_WINDOW_MS);
    const findFrom = (member, first) => [...member.received].find((number) => number >= first);
    const isLockedOut = (it) => !this.#firstForbidden.has(it) && !it.wasReset && !findFrom(it, firstOwed);
    const deadline = now() + DELIVERY_TIMEOUT_MS;
    while (this.#members.some(isLockedOut) && now() < deadline) await sleep(POLL_INTERVAL_MS);

    for (const { name, machine } of this.#members.filter(isLockedOut)) {
      this.checks.report(`${name} at ${machine} no longer gets the events of ${this.name}`);
    }
    for (const [member, first] of this.#firstForbidden) {
      const leaked = findFrom(member, first);
      if (leaked === undefined) continue;
      this.checks.report(`${member.name} at ${member.machine} got event ${leaked}, but was removed before ${first}`);
    }
    this.#isOpen = false;
    this.#members.forEach(({ socket }) => socket.close());
  }

  async #postUntilClosed() {
    for (; this.#isOpen; await sleep(POST_INTERVAL_MS)) {
      await this.machine.request("/api/v1/emit", { room: this.name, event: "post", data: this.#postCount++ });
    }
  }
}
