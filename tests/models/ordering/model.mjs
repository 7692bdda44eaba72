// PURE: the reference model. It follows a program's steps, and decides for each client and emit
// whether the event must, may or must never arrive.
import { classOf, isRecoverable, isRefused, ROLE_ROOM, roomsOf } from "./program.mjs";

/** A member of several of an emit's rooms gets it through one of the first class in this list. */
const PRECEDENCE = ["recoverable", "conflated", "live"];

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
    if (step.type === "drop") client.drop();
    if (step.type === "subscribe") client.subscribe(step);
    if (step.type === "toggle") client.toggle(step);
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
  /** The rooms that a backend has tried to add during the outage, and not removed again. */
  missedJoins = new Set();
  /** Rooms that were joined through a way without a response, and that the record may lack. */
  unconfirmedJoins = new Set();
  /** Whether the next recovery may fail, because the node cannot tell what the client has missed. */
  isInDoubt = false;
  /** By room: the last removal from it. */
  removals = new Map();
  /**
   * One `{ emit, verdict, before?, after?, until? }` per emit. The verdict is "must", "may", "never",
   * or "deferred", which becomes "must" if a recovery or snapshot succeeds. `before` and `after` are
   * the removals that the emit precedes and follows. "never" ends at the step `until`. `emit.room`
   * is the room that serves this client, and `others` are its other recoverable rooms among `rooms`.
   */
  expectations = [];

  constructor({ name, user, transport, urlRooms = [], isLinked }) {
    Object.assign(this, { name, user, urlRooms, isLinked, isReadOnly: transport === "sse" });
  }

  get hasHooks() {
    return !this.isReadOnly && !this.isLinked;
  }

  get node() {
    return this.nodes.at(-1);
  }

  connect({ index, node, isRecovered }) {
    if (this.isLoggedOut) return;
    this.status = "online";
    this.nodes.push(node);
    this.notices.clear();
    this.missedJoins.clear();
    this.unconfirmedJoins.clear();
    this.isInDoubt = false;
    if (!isRecovered) this.#becomeNewSocket(index);
    for (const it of this.#open("deferred")) it.verdict = isRecovered ? "must" : "may";
    // An event for the user can still be on its way to this node.
    for (const it of this.#open("never")) if (it.emit.user === this.user) it.until ??= index;
    if (!isRecovered) for (const room of this.urlRooms) this.#enter({ room, index }, "member");
  }

  /** Events that are still on their way find a socket that has had no copy, id or role. */
  #becomeNewSocket(index) {
    this.rooms.clear();
    for (const it of this.expectations) {
      it.mayRepeat ||= it.rooms.length > 1;
      if (it.isExcluded && it.emit.except !== this.user) it.until ??= index;
    }
  }

  toggle(step) {
    this.subscription = { ...step, isLeave: this.rooms.has(step.room) };
    this.#enter(step, "unknown");
  }

  drop() {
    this.status = "offline";
    for (const room of [...this.unconfirmedJoins].filter((it) => this.rooms.has(it))) {
      this.isInDoubt = true;
      if (!isRecoverable(room)) this.rooms.set(room, "unknown");
    }
  }

  subscribe(step) {
    this.subscription = { ...step, isCancelled: false };
    // A refused client is never a member, so no verdict depends on when the hook answers.
    if (isRefused(step.room) || this.rooms.get(step.room) === "member") return;
    this.#enter(step, step.slowHook === "snapshot" ? "loading" : "unknown");
  }

  finishSubscription() {
    const { room, isCancelled, isLeave } = this.subscription;
    this.subscription = undefined;
    if (isLeave) for (const table of [this.rooms, this.removals]) table.delete(room);
    if (isCancelled || isLeave || isRefused(room)) return;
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

  #emit(command) {
    const rooms = roomsOf(command);
    const rank = (room) => 2 * PRECEDENCE.indexOf(classOf({ room })) + (this.rooms.get(room) !== "member");
    const own = rooms.filter((room) => this.rooms.has(room)).sort((a, b) => rank(a) - rank(b));
    const emit = { ...command, room: own[0] ?? command.room };
    const conflated = rooms.filter((room) => classOf({ room }) === "conflated");
    for (const room of conflated) this.#supersede({ ...emit, room });
    const isChanging = own.length > 1 && own.some((room) => this.rooms.get(room) !== "member");
    const role = emit.exceptRole && this.rooms.get(ROLE_ROOM);
    // A last value excludes by the rooms at the time of its delivery.
    const isRoleUnknown = role === "unknown" || (emit.exceptRole && conflated.length > 0);
    const isExcluded = emit.except === this.user || emit.exceptClient === this.name || Boolean(role && !isRoleUnknown);
    this.expectations.push({
      emit,
      rooms,
      others: own.slice(1).filter(isRecoverable),
      isExcluded,
      verdict: isExcluded ? "never" : this.#decide(emit, isRoleUnknown),
      // Only recoverable rooms know which emits a socket has had, and a stream gets a copy per room.
      mayRepeat: conflated.length > 0 || (rooms.length > 1 && this.isReadOnly) || (isChanging && !own.every(isRecoverable)),
      isUnordered: isChanging || (own.length > 1 && this.isReadOnly),
      after: this.removals.get(emit.room ?? emit.user),
      node: this.node,
      isMissed: this.status !== "online",
      followsAck: rooms.includes(this.subscription?.room),
      during: this.#situation(),
    });
  }

  /** Whether a recovery may fail, because an event's time is too close to a change of the client's role. */
  hasUncertainRole(isClustered) {
    const isOpen = ({ emit, isMissed }) => emit.exceptRole && (isMissed || isClustered);
    return (this.rooms.has(ROLE_ROOM) || this.removals.has(ROLE_ROOM)) && this.expectations.some(isOpen);
  }

  #decide(emit, isRoleUnknown) {
    const membership = emit.user === this.user ? "member" : this.rooms.get(emit.room);
    if (this.isCloseUnconfirmed) return "may";
    if (!membership || this.status === "closed") return "never";
    if (membership === "unknown" || isRoleUnknown || emit.volatile || emit.hasFailed) return "may";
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
    if (this.status === "offline") {
      if (!this.rooms.has(command.room)) this.missedJoins.add(command.room);
      this.isInDoubt ||= this.rooms.get(command.room) !== "member";
    }
    if (this.status !== "online" || this.rooms.get(command.room) === "member") return;
    // Joining an excluded room ends access to such events, as a removal does.
    if (command.room === ROLE_ROOM) for (const it of this.#open("must").filter(({ emit }) => emit.exceptRole)) it.before = command;
    if (["link", "admin"].includes(command.way)) this.unconfirmedJoins.add(command.room);
    this.#enter(command, this.#isConfirmed(command) ? "member" : "unknown");
  }

  /** A new member may get the last value, and events that are still on their way. */
  #enter({ room, index }, membership) {
    this.rooms.set(room, membership);
    this.notices.delete(room);
    for (const it of this.expectations.filter(({ rooms }) => rooms.includes(room))) {
      const isOrdered = classOf({ room }) === "live" && it.emit.index === index;
      if (it.verdict === "never" && !it.isExcluded && !isOrdered) it.until ??= index;
      if (it.rooms.length === 1 || it.emit.room === room) continue;
      it.isUnordered = true;
      if (classOf(it.emit) === "recoverable") continue;
      // The emit's live part may reach the client's node before the join or after it.
      it.mayRepeat = true;
      if (it.verdict === "must") it.verdict = "may";
    }
  }

  #leave(command) {
    const { room, membersOf } = command;
    const membership = this.rooms.get(room);
    this.missedJoins.delete(room);
    // As in Socket.IO, the clients of a linked namespace get no notice.
    if (this.status === "online" && membership === "member" && !this.isLinked) this.notices.set(room, command);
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
    for (const it of this.#open("deferred")) it.others = it.others.filter((other) => other !== room);
    for (const it of this.#open("deferred", room)) {
      if (it.others.length > 0) it.emit.room = it.others.shift();
      else it.verdict = it.isMissed && it.rooms.every(isRecoverable) ? "never" : "may";
    }
    for (const it of this.#open("must", room)) it.before = this.removals.get(room);
  }

  #situation() {
    if (this.status === "offline") return "an outage";
    return this.subscription?.slowHook && `a slow ${this.subscription.slowHook} hook`;
  }

  /** Returns the expectations with a verdict that later steps can still change. */
  #open(verdict, room) {
    return this.expectations
      .filter((it) => it.verdict === verdict && !it.before && !it.isExcluded)
      .filter(({ emit }) => !room || room === (emit.room ?? emit.user));
  }
}
