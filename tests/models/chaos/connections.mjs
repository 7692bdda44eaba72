// The publisher's ways to a node. `emit` takes a list of `{ room, event, args }`, and returns a
// promise for each of whether the node has accepted it. None retries or reconnects.
import { randomUUID } from "node:crypto";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import msgpack from "notepack.io";
import WebSocket from "ws";
import { API_KEY } from "./machine.mjs";

const BATCH_TIMEOUT_MS = 30_000;
const LINK_PROTOCOL = 5;
const EVENT_PACKET = 2;

/** Speaks the link protocol itself, because the npm package does not say what a node has read. */
export class LinkedServer {
  isClosed = false;
  #socket;
  #ready;
  /** The functions that resolve the emits before the `sync` in flight, and those after it. */
  #syncing = [];
  #unsynced = [];

  constructor({ address }) {
    const headers = { authorization: `Bearer ${API_KEY}` };
    this.#socket = new WebSocket(`ws://${address}:8081/api/v1/link`, { headers });
    // `hello` is the first message.
    this.#ready = new Promise((resolve) => this.#socket.once("message", resolve));
    this.#socket.on("message", (bytes) => this.#receive(msgpack.decode(bytes)));
    this.#socket.on("error", () => this.#onClose()).on("close", () => this.#onClose());
    this.#send([{ ready: { protocol: LINK_PROTOCOL, id: randomUUID(), takes: false } }]);
  }

  emit(events) {
    const messages = events.map(({ room, event, args }) => ({
      emit: { nsp: "/", rooms: [room], p: [EVENT_PACKET + JSON.stringify([event, ...args])] },
    }));
    this.#send(messages);
    const isSynced = new Promise((resolve) => this.#unsynced.push(resolve));
    this.#sync();
    return events.map(() => isSynced);
  }

  /** Sends one `sync` at a time, because each holds the link for a round trip between nodes. */
  #sync() {
    if (this.#syncing.length > 0 || this.#unsynced.length === 0) return;
    this.#syncing = this.#unsynced.splice(0);
    this.#send([{ sync: { q: 0 } }]);
  }

  async #send(messages) {
    await this.#ready;
    this.#socket.send(msgpack.encode(messages));
  }

  #receive(messages) {
    if (messages.some(({ synced }) => synced)) {
      this.#syncing.splice(0).forEach((resolve) => resolve(true));
      this.#sync();
    }
    const n = messages.filter(({ hello }) => !hello).length;
    if (n > 0) this.#send([{ done: { n } }]);
  }

  #onClose() {
    this.isClosed = true;
    [...this.#syncing, ...this.#unsynced].forEach((resolve) => resolve(false));
  }
}

/** Counts every reply but an error as acceptance, even `0`, because the emitter ignores it. */
export class RedisEmitter {
  isClosed = false;
  #redis;

  constructor({ address }) {
    this.#redis = new Redis({ host: address, port: 6379, password: API_KEY, retryStrategy: null });
    for (const name of ["error", "close"]) this.#redis.on(name, () => (this.isClosed = true));
  }

  emit(events) {
    const replies = [];
    const emitter = new Emitter({ publish: (...args) => replies.push(this.#redis.publish(...args)) });
    for (const { room, event, args } of events) emitter.to(room).emit(event, ...args);
    return replies.map((reply) => reply.then(() => true).catch(() => false));
  }
}

export class HttpBatch {
  isClosed = false;

  constructor(machine) {
    this.machine = machine;
  }

  emit(events) {
    const results = this.#post(events);
    return events.map(async (_, index) => (await results)[index]?.kept === true);
  }

  async #post(events) {
    const { machine } = this;
    const { code, headers, body } = await machine.request("/api/v1/emit/batch", events, BATCH_TIMEOUT_MS);
    if (code === 202) return body.results;
    if (code === 503 && headers["retry-after"]) return [];
    throw new Error(`${machine} answered a batch with ${code}, not 202 or 503 with Retry-After`);
  }
}
