// A backend that follows the manual: it gives each event an id, and retries it before it sends the room's next one.
import assert from "node:assert/strict";
import { sleep, until } from "../../clients/lib/check.mjs";
import { API_KEY } from "../../clients/lib/node.mjs";
import { Random } from "../../clients/lib/random.mjs";

const REQUEST_TIMEOUT_MS = 2000;
const RETRY_DELAY_MS = 200;
const MAX_INTERVAL_MS = 700;
/** Time that a linked node may take to pass an event on. */
const FORWARDING_MS = 1000;

export class Backend {
  /** The events of each room, by its name. Only the feed of an undefined room has a `node`, which takes all of them. */
  feeds = new Map();
  #isStopped = false;
  #isClosed = false;
  #busyCount = 0;
  #error;

  constructor(defer, nodes, seed, random, log) {
    Object.assign(this, { nodes, seed, log });
    defer(() => (this.#isStopped = this.#isClosed = true));
    const addFeed = (name, target, node) => {
      const feed = { name, target, node, events: [], random: new Random(random.integer(1, 2 ** 30)) };
      this.feeds.set(name, feed);
      return feed;
    };
    const addRoom = (room, node) => addFeed(room, { room }, node);
    this.users = ["ann", "bob", "cleo", "dan"].map((name) => `${name}-${seed}`);
    this.chats = ["tea", "jam"].map((name) => `${name}-${seed}`);
    this.broadcasts = addFeed(`everybody-${seed}`, { broadcast: true });
    for (const user of this.users) {
      addFeed(`user:${user}`, { user });
      addRoom(`orders:${user}`);
    }
    for (const id of this.chats) addRoom(`chat:${id}`);
    this.jobs = nodes.map((node, index) => addRoom(`job:${seed}-${index}`, node));
  }

  start() {
    for (const feed of this.feeds.values()) {
      this.#busyCount++;
      this.#run(feed).then(() => this.#busyCount--, (error) => (this.#error ??= error));
    }
  }

  /** Begins no further event. */
  stop() {
    this.#isStopped = true;
  }

  waitUntilIdle(timeoutMs) {
    const isIdle = () => {
      assert.ifError(this.#error);
      return this.#busyCount === 0;
    };
    return until("every emit is accepted", isIdle, timeoutMs);
  }

  /** Allows the loss of the live events that a killed node may not have passed on. */
  excuseLiveEvents(node, linkedUntil) {
    const { events } = this.jobs.find((job) => job.node === node);
    for (const event of events) event.mayBeLost ||= (event.acceptedAt ?? Infinity) > linkedUntil - FORWARDING_MS;
  }

  /** Joins a socket to an undefined room. Returns whether that was confirmed while `isWanted`. */
  async join({ name, node }, socketId, isWanted) {
    for (; isWanted() && !this.#isClosed; await sleep(RETRY_DELAY_MS)) {
      const reply = await post(node, `/rooms/${name}/join`, { sockets: [socketId] });
      if (reply?.sockets === 1 && !reply.unreachable?.length) return isWanted();
    }
    return false;
  }

  async #run(feed) {
    while (!this.#isStopped) {
      if (!feed.node?.child.signalCode) await this.#emit(feed);
      await sleep(feed.random.integer(0, MAX_INTERVAL_MS));
    }
  }

  async #emit({ name, target, node, events, random }) {
    const event = { number: events.length, begunAt: performance.now() };
    events.push(event);
    const body = { ...target, id: `${name} ${event.number}`, event: "note", data: { feed: name, number: event.number } };
    // Only the process that has got a live event knows its id.
    for (const child = node?.child; !this.#isClosed && !child?.signalCode; await sleep(RETRY_DELAY_MS)) {
      const called = node ?? random.pick(this.nodes);
      const reply = await post(called, "/emit", body);
      this.log("emit", body.id, called.env.TIDINGS_NODE__NAME, reply ? "accepted" : "failed");
      if (!reply) continue;
      assert.equal(reply.kept, node ? undefined : true, `kept of ${body.id}`);
      event.acceptedAt = performance.now();
      return;
    }
  }
}

/** Returns the body of a success, or nothing after a failure that the manual says to retry. */
async function post(node, path, body) {
  const request = { method: "POST", headers: { authorization: `Bearer ${API_KEY}` }, body: JSON.stringify(body), signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) };
  const read = async (response) => [response.status, await response.text()];
  const [status, text] = await fetch(`${node.privateUrl}/api/v1${path}`, request).then(read).catch(() => [503]);
  if (status === 503) return undefined;
  assert.equal(status, 202, `${path}: ${text}`);
  return JSON.parse(text);
}
