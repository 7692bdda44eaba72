// Emits events to a seed's rooms, and checks who receives them. An item is a string that names one delivery.
import assert from "node:assert/strict";
import { until } from "../../clients/lib/check.mjs";
import { TIMEOUT_MS } from "./clients.mjs";
import { CLIENT_EVENTS } from "./generate.mjs";

const POLL_INTERVAL_MS = 5;

export const waitFor = (what, probe) => until(what, probe, TIMEOUT_MS, POLL_INTERVAL_MS);

export class Traffic {
  /** Each room's events, and the users who have ever been in it. */
  #rooms = new Map();
  /** Each client's items: those it may get, those it must still get, and those it missed offline. */
  #items;
  #clientEventCount = 0;
  #round = 0;

  constructor({ node, namespace, clients, trace, generator: { roomClass, hasPresence, isLinked, serverRecovers } }) {
    Object.assign(this, { node, namespace, clients, trace, roomClass, hasPresence, isLinked, serverRecovers });
    this.#items = new Map(clients.map((it) => [it, { allowed: new Set(), due: new Set(), missed: new Set(), previousRooms: [] }]));
  }

  get rooms() {
    return [...this.#rooms.keys()];
  }

  membersOf(room) {
    return this.clients.filter((it) => it.isOnline && it.memberships.has(room));
  }

  eventsOf(room) {
    return this.#rooms.get(room).events;
  }

  /** Gives new rooms a first event, so that they have a history or last value to leak. */
  async addRooms(rooms) {
    const added = rooms.filter((room) => !this.#rooms.has(room));
    for (const room of added) this.#rooms.set(room, { events: [], users: new Set() });
    if (added.length > 0) await this.probe(added);
  }

  allow(client, items) {
    for (const item of items) this.#items.get(client).allowed.add(item);
  }

  nameClientEvent(event, room) {
    return `${event} ${++this.#clientEventCount} to ${room}`;
  }

  expect(client, items) {
    this.allow(client, items);
    for (const item of items) this.#items.get(client).due.add(item);
  }

  /** Expects the last value and the presence that come with a membership. */
  expectArrival(client, room) {
    const { events, users } = this.#rooms.get(room);
    if (this.roomClass === "conflated") this.expect(client, events.slice(-1));
    for (const member of this.hasPresence ? this.membersOf(room) : []) {
      this.expect(client, [`presence of ${member.userId} in ${room}`]);
      if (!users.has(client.userId)) this.expect(member, [`presence of ${client.userId} in ${room}`]);
    }
    users.add(client.userId);
  }

  /**
   * Expects the events that a client missed in its recovered rooms, its user's and the broadcasts. In a linked namespace,
   * only a server replays the last two.
   */
  expectRecovery(client, hasRecovered) {
    const { missed } = this.#items.get(client);
    for (const room of client.memberships.rooms) {
      if (this.roomClass === "recoverable" || this.serverRecovers) this.expect(client, this.eventsOf(room).filter((it) => missed.has(it)));
      this.expectArrival(client, room);
    }
    const replaysOthers = hasRecovered && (this.serverRecovers || !this.isLinked);
    if (replaysOthers) this.expect(client, [...missed].filter((it) => !it.startsWith("event ")));
    missed.clear();
  }

  /**
   * Emits to each room and user and then a marker, and waits for all that is due. A `loadingClient`
   * gets neither of the last two, which could wait behind its snapshot.
   */
  async probe(rooms = this.rooms, loadingClient) {
    // A new value would replace a last value that is still on its way.
    if (this.roomClass === "conflated") await this.#waitForDueItems();
    const marker = `marker ${++this.#round}`;
    const users = new Set(this.clients.map((it) => it.login.user).filter((user) => user && user !== loadingClient?.userId));
    // Guests get no broadcast, so each needs a marker of its own.
    const guests = this.clients.filter((it) => it.isOnline && !it.login.user && it !== loadingClient);
    const emits = [
      ...rooms.map((room) => this.#prepareRoomEmit(room)),
      ...[...users].map((user) => this.#prepareEmit({ user }, `message ${this.#round} to ${user}`, (it) => it.userId === user)),
      this.#prepareEmit({ broadcast: true, except: loadingClient?.id }, marker, (it) => it.login.user && it !== loadingClient),
      ...guests.map((guest) => this.#prepareEmit({ room: guest.id }, `${marker} to ${guest.name}`, (it) => it === guest)),
    ];
    const { results } = await this.node.api("POST", "/emit/batch", emits.map((it) => ({ ...it, namespace: this.namespace, event: "note" })));
    assert.deepEqual(results.filter(({ error }) => error), []);
    await this.#waitForDueItems();
    for (const [client, items] of this.#items) {
      items.allowed.clear();
      items.previousRooms = client.isOnline ? client.memberships.rooms : [];
    }
  }

  #prepareRoomEmit(room) {
    const item = `event ${this.#round} of ${room}`;
    this.eventsOf(room).push(item);
    return this.#prepareEmit({ room }, item, (it) => it.memberships.has(room));
  }

  #prepareEmit(target, item, isRecipient) {
    for (const client of this.clients.filter(isRecipient)) {
      if (client.isOnline) this.expect(client, [item]);
      else this.#items.get(client).missed.add(item);
    }
    return { ...target, data: { data: item } };
  }

  #waitForDueItems() {
    const listDue = () => [...this.#items].flatMap(([{ name }, { due }]) => [...due].map((item) => `${name} lacks ${item}`));
    return waitFor(() => `lock-out: ${listDue().join(", ")}`, () => {
      for (const client of this.clients) for (const message of client.inbox.splice(0)) this.#checkMessage(client, message);
      return listDue().length === 0;
    });
  }

  #checkMessage(client, { event, data }) {
    const { allowed, due, previousRooms } = this.#items.get(client);
    this.trace.push(`    ${client.name} got ${event} ${JSON.stringify(data)}`);
    if (event === "note" || CLIENT_EVENTS.includes(event)) {
      assert.ok(allowed.has(data.data), `leak: ${client.name} got ${data.data}`);
      due.delete(data.data);
    } else if (event.startsWith("presence:")) {
      const { room, users = [data.user] } = data;
      assert.ok(client.memberships.has(room) || previousRooms.includes(room), `leak: ${client.name} got the presence of ${room}`);
      for (const user of users) {
        // Users stay listed for a while after they have left.
        assert.ok(this.#rooms.get(room).users.has(user), `leak: ${user} appears in ${room}`);
        if (event !== "presence:leave") due.delete(`presence of ${user} in ${room}`);
      }
    }
  }
}
