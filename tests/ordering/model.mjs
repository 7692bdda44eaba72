// PURE: the reference model. It follows a program's steps, and decides for each client and emit
// whether the event must, may or must never arrive.
import { classOf } from "./program.mjs";

export class Model {
  constructor(clients) {
    this.clients = clients.map((client) => new ClientModel(client));
  }

  client(name) {
    return this.clients.find((client) => client.name === name);
  }

  /** Applies a step, which has its `index` and the fields of the node's response. */
  apply(step) {
    const client = this.client(step.client);
    if (step.type === "connect") client.connect(step);
    if (step.type === "drop") client.status = "offline";
    if (step.type === "subscribe") client.subscribe(step);
    if (step.type === "await") client.finishSubscription();
    for (const [position, command] of (step.commands ?? []).entries()) {
      const { index, way, sentAt, results } = step;
      const sent = { ...command, index, way, sentAt, ...results?.[position] };
      for (const each of this.clients) each.execute(sent);
    }
  }
}

class ClientModel {
  /** "online", "offline" while it may recover, or "closed". */
  status = "closed";
  isLoggedOut = false;
  isCloseUnconfirmed = false;
  /** The node of each connection so far. */
  nodes = [];
  /** By room: "member", "loading" its snapshot, or "unknown". Other rooms are absent. */
  rooms = new Map();
  /** The `subscribe` step that has not been awaited. */
  subscription;
  /** By room: the `leave` that must cause `rooms:lost` on this connection. */
  notices = new Map();
  /** By room: the last removal from it. */
  removals = new Map();
  /**
   * One `{ emit, verdict, before?, after?, until? }` per emit. The verdict is "must", "may", "never",
   * or "deferred", which becomes "must" if a recovery or snapshot succeeds. `before` and `after` are
   * the removals that the emit precedes and follows. "never" ends at the step `until`.
   */
  expectations = [];

  constructor({ name, user, transport, urlRooms = [] }) {
    Object.assign(this, { name, user, urlRooms, isReadOnly: transport === "sse" });
  }

  get node() {
    return this.nodes.at(-1);
  }

  connect({ index, node, isRecovered }) {
    if (this.isLoggedOut) return;
    this.status = "online";
    this.nodes.push(node);
    this.notices.clear();
    if (!isRecovered) this.rooms.clear();
    for (const it of this.#open("deferred")) it.verdict = isRecovered ? "must" : "may";
    // An event for the user can still be on its way to this node.
    for (const it of this.#open("never")) if (it.emit.user === this.user) it.until ??= index;
    if (!isRecovered) for (const room of this.urlRooms) this.#enter({ room, index }, "member");
  }

  subscribe(step) {
    this.subscription = { ...step, isCancelled: false };
    if (this.rooms.get(step.room) === "member") return;
    this.#enter(step, step.slowHook === "snapshot" ? "loading" : "unknown");
  }

  finishSubscription() {
    const { room, isCancelled } = this.subscription;
    this.subscription = undefined;
    if (isCancelled) return;
    this.rooms.set(room, "member");
    for (const it of this.#open("deferred", room)) it.verdict = "must";
  }

  execute(command) {
    if (command.type === "emit") return this.#emit(command);
    if (!this.#isSelected(command)) return;
    if (command.type === "join") this.#join(command);
    else if (command.type === "leave") this.#leave(command);
    else this.#close(command);
  }

  #isSelected({ user, users = [user], client, membersOf }) {
    return users.includes(this.user) || client === this.name || this.rooms.has(membersOf);
  }

  #isConfirmed({ unreachable = [] }) {
    return !unreachable.includes(this.node) || this.status !== "online";
  }

  #emit(emit) {
    if (classOf(emit) === "conflated") this.#supersede(emit);
    const after = this.removals.get(emit.room ?? emit.user);
    const isMissed = this.status !== "online";
    const followsAck = this.subscription !== undefined && this.subscription.room === emit.room;
    const circumstances = { after, node: this.node, isMissed, followsAck, during: this.#situation() };
    this.expectations.push({ emit, verdict: this.#decide(emit), ...circumstances });
  }

  #decide(emit) {
    const membership = emit.user === this.user ? "member" : this.rooms.get(emit.room);
    if (emit.except === this.user) return "never";
    if (this.isCloseUnconfirmed) return "may";
    if (!membership || this.status === "closed") return "never";
    if (membership === "unknown" || emit.volatile || emit.hasFailed) return "may";
    if (this.status === "offline") return classOf(emit) === "recoverable" ? "deferred" : "may";
    return membership === "loading" ? "deferred" : "must";
  }

  /** Releases the room's earlier values, except those that a finished removal had to flush. */
  #supersede({ room, index }) {
    for (const it of this.expectations) {
      const isFlushed = it.before?.index < index;
      if (it.emit.room === room && it.verdict !== "never" && !isFlushed) it.verdict = "may";
    }
  }

  #join(command) {
    if (this.status !== "online" || this.rooms.get(command.room) === "member") return;
    this.#enter(command, this.#isConfirmed(command) ? "member" : "unknown");
  }

  /** A new member may get the last value, and events that are still on their way. */
  #enter({ room, index }, membership) {
    this.rooms.set(room, membership);
    this.notices.delete(room);
    for (const it of this.#open("never", room)) {
      const isOrdered = classOf(it.emit) === "live" && it.emit.index === index;
      if (!isOrdered) it.until ??= index;
    }
  }

  #leave(command) {
    const { room, membersOf } = command;
    const membership = this.rooms.get(room);
    if (this.status === "online" && membership === "member") this.notices.set(room, command);
    this.#endAccess(command, room);
    const isCertain = this.#isConfirmed(command) && !(membersOf && membership === "unknown");
    if (isCertain) this.rooms.delete(room);
    else if (membership) this.rooms.set(room, "unknown");
  }

  #close(command) {
    for (const room of [...this.rooms.keys(), this.user]) this.#endAccess(command, room);
    this.isCloseUnconfirmed ||= !this.#isConfirmed(command);
    this.isLoggedOut ||= command.type === "logout";
    this.status = "closed";
    this.rooms.clear();
    this.notices.clear();
  }

  #endAccess(removal, room) {
    if (this.rooms.has(room) || room === this.user) {
      this.removals.set(room, { ...removal, during: this.#situation() });
    }
    if (this.subscription?.room === room) this.subscription.isCancelled = true;
    for (const it of this.#open("deferred", room)) it.verdict = it.isMissed ? "never" : "may";
    for (const it of this.#open("must", room)) it.before = this.removals.get(room);
  }

  #situation() {
    if (this.status === "offline") return "an outage";
    return this.subscription?.slowHook && `a slow ${this.subscription.slowHook} hook`;
  }

  /** Returns the expectations with a verdict that later steps can still change. */
  #open(verdict, room) {
    return this.expectations
      .filter((it) => it.verdict === verdict && !it.before && it.emit.except !== this.user)
      .filter(({ emit }) => !room || room === (emit.room ?? emit.user));
  }
}
