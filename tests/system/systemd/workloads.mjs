// Writers that run until a power cut. Each records its confirmed changes, and checks them after the next boot.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { sleep } from "../../clients/lib/check.mjs";
import { EXCHANGE_PORT, eventually } from "./machine.mjs";
import { Api, expectNotes, reconnect } from "./services.mjs";

/** Age at which a confirmed change must survive a power cut. */
export const DURABLE_AFTER_MS = 1000;
const MAX_CLAIM_SIZE = 16 * 1024 - '{"text":""}'.length;
/** Most are large, because sled stores a page in a separate file only if its rows add up to 128 KiB. */
const CLAIM_SIZES = [0, 300, 4000, 12_000, 15_000, 16_000, ...Array(7).fill(MAX_CLAIM_SIZE)];
const EVENT_SIZES = [10, 300_000, 1000, 20_000, 0, 5000];
const LARGEST_EVENT_SIZE = 8_000_000;

const randomText = (length) => randomBytes(length).toString("base64url").slice(0, length);
const cycle = (list, index) => list[index % list.length];

/** Base of the writers. Subclasses provide `write(n)`, and `minWrites` for each round. */
class Workload {
  /** Number of changes that have survived their power cut, by kind. */
  counts = {};
  #recent = [];
  #survivors = [];
  #writeCount = 0;
  #writeCountAtStart = 0;

  constructor(api) {
    this.api = api;
  }

  get hasWrittenEnough() {
    return this.#writeCount - this.#writeCountAtStart >= this.minWrites;
  }

  async writeUntil(shouldStop) {
    // An interrupted write may have taken effect, so its number is not reused.
    this.#writeCountAtStart = ++this.#writeCount;
    for (; !shouldStop(); this.#writeCount++) {
      await this.write(this.#writeCount);
      // The checks take time for each write.
      if (this.hasWrittenEnough) await sleep(150);
    }
  }

  /** Records a change that has just been confirmed. `check` throws if it is lost. */
  confirm(kind, check, value) {
    this.#recent.push({ kind, check, value, confirmedAt: performance.now() });
  }

  /** Returns the value of a change that is known to be on the disk, and stops checking it. */
  takeSurvivor(kind) {
    const index = this.#survivors.findIndex((change) => change.kind === kind);
    return index < 0 ? undefined : this.#survivors.splice(index, 1)[0].value;
  }

  async checkRound(cutAt) {
    for (const change of this.#recent.splice(0)) {
      const age = cutAt - change.confirmedAt;
      if (age < DURABLE_AFTER_MS) continue;
      try {
        await change.check();
      } catch (cause) {
        throw new Error(`lost one of the ${change.kind}, confirmed ${Math.round(age)} ms before the cut`, { cause });
      }
      this.#survivors.push(change);
      this.counts[change.kind] = (this.counts[change.kind] ?? 0) + 1;
    }
  }

  /** Checks that no later power cut has undone a change. */
  async checkAllRounds() {
    for (const { check } of this.#survivors) await check();
  }
}

/** Creates, replaces and ends sessions. */
export class Sessions extends Workload {
  minWrites = 60;

  async write(n) {
    const earlier = n % 5 === 0 && this.takeSurvivor("sessions");
    if (earlier && n % 3 !== 0) {
      const path = `/sessions/${earlier.sessionID}`;
      await this.api.call("DELETE", n % 3 === 1 ? path : `/users/${earlier.userId}/sessions`);
      this.confirm("logouts", async () => assert.equal((await this.api.request("GET", `/api/v1${path}`)).status, 404));
      return;
    }
    const session = { userId: `user${n}`, ...earlier, claims: { text: randomText(cycle(CLAIM_SIZES, n)) } };
    session.sessionID = (await this.api.call("POST", "/sessions", session)).sessionID;
    const check = async () => {
      const { claims } = await this.api.call("GET", `/sessions/${session.sessionID}`);
      assert.ok(claims.text === session.claims.text, `${session.userId} has other claims`);
    };
    this.confirm("sessions", check, session);
  }
}

/** Creates and removes API keys and users, which only the command line can do. */
export class Credentials extends Workload {
  minWrites = 1;
  #names;

  #run(command) {
    return this.api.vm.run(`setpriv --reuid tidings tidings ${command} --json --data-dir /var/lib/tidings`);
  }

  #confirm(kind, name, exists) {
    this.confirm(kind, () => assert.equal(this.#names.includes(name), exists, name), name);
  }

  async write(n) {
    const { id } = JSON.parse(await this.#run(`key create key${n} --scope emit`));
    this.#confirm("keys", id, true);
    const key = n % 3 === 0 && this.takeSurvivor("keys");
    const user = n % 3 === 1 && this.takeSurvivor("users");
    if (key) {
      await this.#run(`key revoke ${key}`);
      this.#confirm("revocations", key, false);
    } else if (user) {
      await this.#run(`user remove ${user}`);
      this.#confirm("user removals", user, false);
    } else {
      await this.#run(`user add name${n} --password-stdin <<<'a long password'`);
      this.#confirm("users", `name${n}`, true);
    }
  }

  async checkRound(cutAt) {
    const { keys } = JSON.parse(await this.#run("key list"));
    const { users } = JSON.parse(await this.#run("user list"));
    this.#names = [...keys.map(({ id }) => id), ...users.map(({ name }) => name)];
    await super.checkRound(cutAt);
  }
}

/** Places orders with the trader. The exchange can tell them apart by their quantities. */
export class Orders extends Workload {
  minWrites = 2;
  #quantities = new Set();

  async write(n) {
    const order = { id: `order${n}`, symbol: "AAPL", side: "buy", type: "market", quantity: n, validFor: 3600 };
    await this.api.call("POST", "/accounts/ann/orders", order);
    this.confirm("orders", async () => {
      assert.equal((await this.api.call("GET", `/orders/${order.id}`)).quantity, n);
      this.#quantities.add(n);
    });
    await sleep(600);
  }

  async checkAllRounds() {
    await super.checkAllRounds();
    const exchange = new Api(this.api.vm, EXCHANGE_PORT);
    const headers = { authorization: "", "apca-api-key-id": "ann", "apca-api-secret-key": "secret" };
    await eventually("every confirmed order has reached the exchange", async () => {
      const { text } = await exchange.request("GET", "/v2/orders?status=all&limit=500&direction=asc", null, headers);
      const placed = JSON.parse(text).map(({ qty }) => Number(qty));
      assert.deepEqual(placed, [...new Set(placed)], "an order was placed twice");
      return [...this.#quantities].every((quantity) => placed.includes(quantity));
    });
  }
}

/** Emits to a new room in each round, and deletes the previous one. `chat:old` has one event per round. */
export class History extends Workload {
  minWrites = EVENT_SIZES.length;
  #rounds = [];
  #emitted;
  #keptByRoom = new Map();
  #auth;
  #client;

  get #room() {
    return `chat:${this.#rounds.length}`;
  }

  async prepareRound() {
    const previousRoom = this.#room;
    this.#rounds.push(this.#rounds.length);
    this.#emitted = [];
    this.#auth ??= await this.api.logIn("reader");
    this.#client = await this.api.connect(this.#auth);
    await this.#client.emitWithAck("subscribe:chat", { id: "old" });
    await this.api.emit("chat:old", this.#rounds.at(-1));
    await expectNotes(this.#client, this.#rounds.slice(-1));
    await this.api.emit(previousRoom, "to be deleted");
    await this.api.call("DELETE", `/rooms/${previousRoom}/history`);
    this.confirm("history deletions", async () => assert.equal((await this.#read(previousRoom)).length, 0));
  }

  async write(n) {
    const isLargest = this.#rounds.length % 7 === 3 && this.#emitted.length === 2;
    const text = `${n} ${randomText(isLargest ? LARGEST_EVENT_SIZE : cycle(EVENT_SIZES, n))}`;
    const count = this.#emitted.push(text);
    const room = this.#room;
    await this.api.emit(room, text);
    this.confirm("events", () => assert.ok(this.#keptByRoom.get(room) >= count, `event ${count} of ${room}`));
  }

  async #read(room, query = "") {
    const { events, next } = await this.api.call("GET", `/rooms/${room}/history${query}`);
    const rest = next ? await this.#read(room, `?after=${encodeURIComponent(next)}`) : [];
    return [...events.map(({ args }) => args[0]), ...rest];
  }

  async checkRound(cutAt) {
    const kept = await this.#read(this.#room);
    assert.ok(kept.every((text, index) => text === this.#emitted[index]), "events are changed or out of order");
    this.#keptByRoom.set(this.#room, kept.length);
    await super.checkRound(cutAt);

    const { events, complete } = await this.api.call("GET", "/rooms/chat:old/history");
    assert.deepEqual([events.map(({ args }) => args[0]), complete], [this.#rounds, false]);
    assert.equal(await reconnect(this.#client), false, "a client recovered across a power cut");
    this.#client.close();
    await this.#checkCatchUp({ all: true }, this.#rounds);
    await this.#checkCatchUp({ last: 2 }, this.#rounds.slice(-2));
  }

  async #checkCatchUp(options, expected) {
    const client = await this.api.connect(this.#auth);
    assert.equal((await client.emitWithAck("subscribe:chat", { id: "old" }, options)).complete, false);
    await expectNotes(client, expected);
    client.close();
  }
}
