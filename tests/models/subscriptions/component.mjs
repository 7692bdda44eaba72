// One listener. It keeps state as the client's README says, and judges every call that it gets.
import { CHANNELS, roomNames } from "./backend.mjs";

const TEMPORARY_ERRORS = ["rate_limited", "unavailable"];

export class Component {
  /** Broken guarantees, which no later call can repair. */
  violations = [];
  #calls = [];
  #isMounted = true;
  #isSubscribed = false;
  /** By room: the `first` and `newest` values of events, the `loaded` value and the `users`. */
  #views;

  constructor(page, channel, params, history) {
    Object.assign(this, { page, channel, history, backend: page.backend });
    this.name = `${page.user} ${channel} ${JSON.stringify({ ...params, ...history })}`;
    this.rooms = roomNames(channel, params.ids ?? [params.id]);
    this.#reset();
    const record = (name, handler) => (...args) => {
      this.#calls.push(`${Math.round(performance.now())} ${name} ${JSON.stringify(args)}`);
      this.#expect(this.#isMounted, `${name} after the unsubscribe`);
      handler.apply(this, args);
    };
    this.emittedBefore = { ...this.backend.emitted };
    this.unsubscribe = page.client.subscribe(channel, params, {
      ...history,
      onEvent: record("event", this.#handleEvent),
      onReset: record("reset", this.#reset),
      onSubscribed: record("subscribed", this.#handleSubscribed),
      onError: record("error", this.#handleError),
    });
  }

  unmount() {
    this.unsubscribe();
    this.#isMounted = false;
  }

  /** Returns how the state differs from the server's. `presence` has the user ids of each room. */
  differences(presence) {
    return this.rooms.filter((room) => this.page.mayJoin(room)).flatMap((room) => {
      if (!this.#isSubscribed) return this.#describe(`${room} is not subscribed`);
      const { newest = 0, loaded = 0, users = [] } = this.#views[room];
      const actual = `${Math.max(newest, loaded)} [${[...users].sort()}]`;
      const expected = `${this.backend.counters[room]} [${presence[room] ?? []}]`;
      return actual === expected ? [] : this.#describe(`${room} has ${actual} instead of ${expected}`);
    });
  }

  get #isConflated() {
    return CHANNELS[this.channel].class === "conflated";
  }

  #reset() {
    this.#isSubscribed = false;
    this.#views = Object.fromEntries(this.rooms.map((room) => [room, {}]));
  }

  #handleEvent(name, { room, value, user, users }, ...extra) {
    const view = this.#views[room];
    this.#expect(extra.length === 0, "extra arguments");
    if (!view || !this.page.wasEverPermitted(room)) this.#expect(false, `an event of ${room}`);
    else if (name === "presence:here") view.users = new Set(users);
    else if (name === "presence:join") view.users?.add(user);
    else if (name === "presence:leave") view.users?.delete(user);
    else this.#handleValue(room, view, value);
  }

  #handleValue(room, view, value) {
    if (this.#isConflated) {
      // A recovery repeats the newest value.
      this.#expect(value >= (view.newest ?? 0), `${room}: ${value} after ${view.newest}`);
    } else if (view.newest) {
      this.#expect(value === view.newest + 1, `${room}: ${value} after ${view.newest}`);
    } else if (view.loaded !== undefined) {
      this.#expect(value <= view.loaded + 1, `${room}: ${value} after loading ${view.loaded}`);
    } else if (this.history.all) {
      this.#expect(value === 1, `${room}: the history starts with ${value}`);
    }
    view.first ??= value;
    view.newest = value;
  }

  #handleSubscribed({ joined, complete, snapshot }) {
    this.#isSubscribed = true;
    const rooms = roomNames(this.channel, joined);
    const wanted = this.history.all ? Infinity : this.history.last;
    if (wanted) {
      this.#expect(complete, "the history is incomplete");
      for (const room of rooms) {
        const { first = 1, newest = 0 } = this.#views[room];
        const count = newest - first + 1;
        this.#expect(count >= Math.min(wanted, this.emittedBefore[room]), `${room}: only ${count} earlier events`);
      }
    } else if (!this.#isConflated) {
      const state = this.channel === "board" ? snapshot : this.backend.load(rooms);
      this.#expect(`${Object.keys(state).sort()}` === `${rooms.toSorted()}`, "a snapshot of other rooms");
      for (const room of rooms) this.#views[room].loaded = state[room];
    }
  }

  #handleError({ code }) {
    this.#expect(TEMPORARY_ERRORS.includes(code) || (code === "forbidden" && this.channel === "team"), `error ${code}`);
  }

  #expect(condition, problem) {
    if (!condition) this.violations.push(this.#describe(problem));
  }

  #describe(problem) {
    return [`${this.name}: ${problem}`, ...this.#calls.slice(-8)].join("\n    ");
  }
}
