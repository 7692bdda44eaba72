import { setTimeout as sleep } from "node:timers/promises";
import { io } from "socket.io-client";

/** A user with a session, an unmodified client, and a room to which numbered events are emitted. */
export class User {
  static async create(id, balancer) {
    const { sessionID } = await balancer.request("/sessions", { userId: id, ttl: 7200 });
    return new User(id, sessionID, balancer);
  }

  constructor(id, sessionID, balancer) {
    this.id = id;
    this.sessionID = sessionID;
    this.balancer = balancer;
    this.room = `trades:${id}`;
    /** By number, the response to each event that was accepted. */
    this.emitted = [];
    /** The number of the next event that has not been submitted. */
    this.next = 0;
    /** From this number on the client is owed every event; null while it is not subscribed. */
    this.due = null;
    this.last = -1;
    /** By number, how often the client had been told `recovered: false` when it got the event. */
    this.received = new Map();
    this.counts = { recovered: 0, toldFalse: 0, loggedOut: 0, repeated: 0, reordered: 0 };
    /** All that happened to this user, to explain a failure. */
    this.timeline = [];
  }

  record(entry) {
    this.timeline.push(`${new Date().toISOString().slice(11, 23)} ${entry}`);
  }

  get isSubscribed() {
    return this.due !== null && this.socket.connected;
  }

  get hasLastKeptEvent() {
    return this.emitted.at(-1).kept && this.received.has(this.emitted.length - 1);
  }

  connect() {
    const socket = io(this.balancer.pick().url, {
      forceNew: true,
      transports: ["websocket"],
      reconnectionDelay: 200,
      reconnectionDelayMax: 1000,
      timeout: 3000,
      auth: { sessionID: this.sessionID, userId: this.id },
    });
    this.socket = socket;
    let isFirst = true;
    socket.io.on("reconnect_attempt", () => (socket.io.uri = this.balancer.pick().url));
    // An inactive client does not reconnect by itself.
    const check = (reason) => {
      this.record(`disconnected: ${reason}`);
      if (!socket.active) this.fail("loggedOut", reason);
    };
    socket.on("connect_error", (error) => check(error.data?.code ?? error.message));
    socket.on("disconnect", check);
    socket.on("numbered", (n) => this.receive(n));
    socket.on("connect", () => {
      this.record(`connected to ${socket.io.uri}, recovered: ${socket.recovered}`);
      if (socket.recovered) this.counts.recovered += 1;
      else if (!isFirst) this.startOver();
      isFirst = false;
      this.subscribe(socket.id);
    });
  }

  startOver() {
    this.counts.toldFalse += 1;
    this.due = null;
    this.last = -1;
  }

  async subscribe(socketId) {
    while (this.due === null && this.socket.id === socketId) {
      const request = this.socket.timeout(5000).emitWithAck("subscribe:trades");
      const response = await request.catch(() => undefined);
      if (response?.ok) this.due ??= this.next;
      else await sleep(200);
      this.record(`owed events from ${this.due}`);
    }
  }

  async emit() {
    const n = this.next++;
    const body = { room: this.room, event: "numbered", data: n, id: `${this.id}-${n}` };
    this.emitted[n] = await this.balancer.request("/emit", body);
    this.record(`emitted ${n}: ${JSON.stringify(this.emitted[n])}`);
  }

  receive(n) {
    this.record(`received ${n}`);
    // The documented repeat: the sides of a partition do not know each other's ids.
    const wasRetried = this.emitted[n]?.attempts !== 1;
    const mayRepeat = wasRetried && this.received.get(n) < this.counts.toldFalse;
    if (this.received.has(n) && !mayRepeat) this.fail("repeated", n);
    else if (n < this.last) this.fail("reordered", `${n} after ${this.last}`);
    this.received.set(n, this.counts.toldFalse);
    this.last = n;
  }

  fail(kind, detail) {
    this.counts[kind] += 1;
    this.record(`FAILED: ${kind}: ${detail}`);
    this.hasFailed = true;
  }

  async history() {
    const numbers = new Set();
    for (let after = ""; after !== null; ) {
      const page = await this.balancer.request(`/rooms/${this.room}/history${after}`);
      page.events.forEach((event) => numbers.add(event.args[0]));
      after = page.next ? `?after=${encodeURIComponent(page.next)}` : null;
    }
    return numbers;
  }

  /** Compares what was accepted with what the client got and what the room's history has. */
  async audit() {
    const history = await this.history();
    const numbers = [...this.emitted.keys()];
    const isOwed = (n) => this.due !== null && n >= this.due;
    const lostSilently = numbers.filter((n) => isOwed(n) && !this.received.has(n));
    const keptLost = numbers.filter((n) => this.emitted[n].kept && !history.has(n));
    if (lostSilently.length + keptLost.length > 0) {
      this.record(`FAILED: lost silently: ${lostSilently}; kept and lost: ${keptLost}`);
      this.hasFailed = true;
    }
    if (this.hasFailed) console.error(`${this.id}:\n  ${this.timeline.join("\n  ")}`);
    return {
      ...this.counts,
      emitted: numbers.length,
      notKept: numbers.filter((n) => !this.emitted[n].kept).length,
      lostSilently: lostSilently.length,
      keptLost: keptLost.length,
    };
  }
}
