// What a page has of each of its rooms, and the rules for that.
import { hs256 } from "../../clients/lib/tokens.mjs";
import { Network } from "../subscriptions/network.mjs";
import { CLIENTS } from "./clients.mjs";

/** Time after which a connected page's missing event counts as lost, and no longer as late. */
const OVERDUE_MS = 10_000;

/** A room's state: what the page has loaded from its backend, and the events since. */
class View {
  /** Absent while the page has been told to reload, and has not done so. */
  loadedAt;
  numbers = [];

  constructor(feed) {
    this.feed = feed;
  }

  discard() {
    [this.loadedAt, this.numbers] = [undefined, []];
  }

  load() {
    [this.loadedAt, this.numbers] = [performance.now(), []];
  }

  /** Adds an event, and returns what is wrong with it. A live room may have a gap until its clients are told. */
  add(number) {
    if (this.loadedAt === undefined) return undefined;
    const last = this.numbers.at(-1);
    this.numbers.push(number);
    if (number <= last) return `after ${last}`;
    const skipped = this.feed.node ? [] : this.missing().filter((it) => it < number);
    return skipped.length > 0 ? `without ${skipped}` : undefined;
  }

  /** A backend changes its state before it emits, so a load includes the events that have begun. */
  missing() {
    const due = this.feed.events.filter(({ begunAt, mayBeLost }) => begunAt > this.loadedAt && !mayBeLost);
    return due.map(({ number }) => number).filter((number) => !this.numbers.includes(number));
  }
}

export class Page {
  violations = [];
  /** For each connection after the first: the `client`, `isRecovered`, and whether it `hasReplay`ed a missed event. */
  reconnects = [];
  /** How often a connection has ended after it had lost live events. */
  lossCount = 0;
  #network = new Network();
  #views;
  #dialedAt;
  #connection;
  #isConnected = false;
  #loadCount = 0;

  /** `plan` has the page's `name`, `client`, first `node`, `user`, `chat`, and the feed `job` of any undefined room. */
  constructor(plan, nodes, backend, random, log) {
    Object.assign(this, plan, { nodes, backend, random });
    this.log = (...words) => log(this.name, ...words);
    const { user, chat, job } = plan;
    this.token = hs256({ sub: user }, { expiresIn: "1h" }).token;
    this.subscriptions = [
      { channel: "orders", params: {}, room: `orders:${user}` },
      { channel: "chat", params: { id: chat }, room: `chat:${chat}` },
    ];
    this.implicitRooms = [`user:${user}`, backend.broadcasts.name];
    const names = [...this.subscriptions.map(({ room }) => room), ...this.implicitRooms, ...(job ? [job.name] : [])];
    this.#views = new Map(names.map((name) => [name, new View(backend.feeds.get(name))]));
  }

  async open(defer) {
    const { url } = await this.#network.listen(defer, () => this.node);
    this.log(this.client, "at", this.node.env.TIDINGS_NODE__NAME, "in", ...this.#views.keys());
    defer(() => this.#network.cut(Infinity));
    defer(CLIENTS[this.client](this, url));
  }

  drop(durationMs) {
    this.log("drop", durationMs);
    this.#network.cut(durationMs);
  }

  /** Chooses the node for the next attempt to reconnect. */
  redial() {
    [this.node, this.#dialedAt] = [this.random.pick(this.nodes), performance.now()];
  }

  handleConnect(isRecovered) {
    this.log("connect at", this.node.env.TIDINGS_NODE__NAME, "recovered:", isRecovered);
    const connection = { client: this.client, isRecovered, hasReplay: false };
    if (this.#connection) this.reconnects.push(connection);
    [this.#connection, this.#isConnected] = [connection, true];
  }

  handleDisconnect(reason) {
    if (!this.#isConnected) return;
    this.log("disconnect", reason);
    this.#isConnected = false;
    const isOverdue = (number) => this.job.events[number].acceptedAt < performance.now() - OVERDUE_MS;
    if (this.job && this.#views.get(this.job.name).missing().some(isOverdue)) this.lossCount++;
  }

  receive({ feed, number }) {
    this.log("event", feed, number);
    const view = this.#views.get(feed);
    const problem = view ? view.add(number) : "of another room";
    if (problem) this.violations.push(`${this} got ${feed} ${number} ${problem}`);
    this.#connection.hasReplay ||= this.#connection.isRecovered && view?.feed.events[number].acceptedAt < this.#dialedAt;
  }

  discard(room) {
    this.#views.get(room).discard();
  }

  load(room) {
    this.log("load", room);
    this.#views.get(room).load();
  }

  /** Reloads the rooms that have no subscription. The backend first puts the socket back into its undefined room. */
  loadOtherRooms(socketId) {
    for (const room of this.implicitRooms) this.load(room);
    if (!this.job) return;
    const count = ++this.#loadCount;
    this.discard(this.job.name);
    this.backend.join(this.job, socketId, () => count === this.#loadCount).then(
      (isJoined) => isJoined && this.load(this.job.name),
      (error) => this.violations.push(`${this} could not be joined: ${error.message}`),
    );
  }

  /** Lists the ways in which the page is not up to date. */
  shortcomings() {
    if (!this.#isConnected) return [`${this} is not connected`];
    return [...this.#views].flatMap(([room, view]) => {
      if (view.loadedAt === undefined) return [`${this} has not loaded ${room}`];
      const missing = view.missing();
      return missing.length > 0 ? [`${this} lacks ${room} ${missing}`] : [];
    });
  }

  toString() {
    return `${this.name} (${this.client})`;
  }
}
