// Runs one program on the nodes and on the model, side by side.
import assert from "node:assert/strict";
import { sleep, until } from "../../clients/lib/check.mjs";
import { findOutstanding, findViolations, hasEventsBeforeRemovals } from "./checks.mjs";
import { Client } from "./client.mjs";
import { Model } from "./model.mjs";
import { channelOf, isRefused, keyOf, ROLE_ROOM } from "./program.mjs";
import { StreamClient } from "./stream-client.mjs";

const WAIT_TIMEOUT_MS = 15_000;
const STEP_TIMEOUT_MS = 60_000;
const RETRY_INTERVAL_MS = 100;

/** Ends a program whose violation is already recorded. */
class Aborted extends Error {}
/** Ends a program that has lost a client for a documented reason. Its other steps need that client. */
class Interrupted extends Error {}

export class Execution {
  /** The index of the running step. */
  index = 0;
  /** The steps so far, with their outcomes. */
  trace = [];
  violations = [];
  excusedCount = 0;
  isInterrupted = false;

  constructor(number, program, { fleet, ways }) {
    Object.assign(this, { number, program, fleet, ways });
    this.model = new Model(program.clients);
    const createClient = (it) => (it.transport === "sse" ? new StreamClient(it, this) : new Client(it, this));
    this.clients = new Map(program.clients.map((it) => [it.name, createClient(it)]));
  }

  globalName = (name) => name && `${name}-${this.number}`;
  localName = (name) => name.split("-")[0];

  runUntilCrash() {
    return this.#attempt(() => this.#runSteps(this.program.steps.findIndex(({ type }) => type === "crash")));
  }

  async runToEnd() {
    await this.#attempt(async () => {
      await this.#runSteps(this.program.steps.length);
      for (const client of this.clients.values()) await this.#settle(client);
    });
    await this.#attempt(() => this.#judge());
    for (const client of this.clients.values()) client.close();
  }

  /** Runs `action` unless the program has failed, and records its error as a violation. */
  async #attempt(action) {
    try {
      if (this.violations.length === 0) await action();
    } catch (error) {
      if (error instanceof Interrupted) this.isInterrupted = true;
      else if (!(error instanceof Aborted)) this.violations.push({ kind: error.message, detail: `step ${this.index}` });
    }
  }

  async #runSteps(end) {
    this.startedAt ??= performance.now();
    for (const step of this.program.steps.slice(this.trace.length, end)) await this.#runStep(step);
  }

  async #runStep(step) {
    const traced = { ...step, sentAt: performance.now() };
    this.index = step.index;
    this.trace.push(traced);
    const client = this.clients.get(step.client);
    const outcome = await withTimeout(step.way ?? step.type, this[step.type](step, client)).catch((error) => {
      if (client) this.#interruptIfRecordWriteFailed(client);
      throw error;
    });
    this.model.apply(Object.assign(traced, outcome));
  }

  async connect({ node }, client) {
    const expected = this.model.client(client.name);
    const { status, isLoggedOut } = expected;
    await this.#settle(client);
    if (!client.auth) await client.logIn(this.fleet.backendNode);
    let outcome;
    const attempt = async () => (outcome = await client.connect(this.fleet.nodes[node])) !== "closed";
    await until("the node answers CONNECT", attempt, WAIT_TIMEOUT_MS, RETRY_INTERVAL_MS);
    assert.equal(outcome === "refused", isLoggedOut, isLoggedOut ? "connected after a logout" : "login refused");
    assert.ok(outcome !== "recovered" || status === "offline", "recovered after a disconnect");
    assert.ok(outcome !== "recovered" || expected.missedJoins.size === 0 || this.fleet.isOlder(node), "recovered without a join");
    // An older node refuses a newer one's record, which has a position for broadcasts.
    const isDowngraded = this.fleet.isOlder(node) && !this.fleet.setup.linked;
    const mayFail = isDowngraded || this.fleet.hasCrashed || expected.isInDoubt || expected.hasUncertainRole(this.fleet.nodes.length > 1);
    assert.ok(outcome !== "new" || status !== "offline" || mayFail || !this.#isHeldToRules(expected), "not recovered after an outage");
    return { isRecovered: outcome === "recovered" };
  }

  async drop(_, client) {
    await this.#settle(client);
    // Some removals have no notice to wait for. If an event stays away, `findViolations` reports it.
    const hasEvents = () => hasEventsBeforeRemovals(this.model.client(client.name), client.timeline);
    await until("the events before removals arrive", hasEvents, WAIT_TIMEOUT_MS / 3).catch(() => {});
    client.drop();
    const isOffline = async () => {
      const response = await this.fleet.backendNode.request("GET", `/api/v1/sockets/${client.id}`);
      return (await response.json()).error?.code === "not_found";
    };
    await until("the node notices a closed connection", isOffline, WAIT_TIMEOUT_MS);
  }

  async subscribe({ room, slowHook }, client) {
    const { hooks, refusingHook } = this.fleet;
    const reached = isRefused(room) ? refusingHook.expectSnapshot(client.id) : hooks.expectSubscription(client.id, slowHook);
    client.subscription = client.request(`subscribe:${channelOf(room)}`, { id: this.globalName(keyOf(room)) });
    await Promise.race([reached, client.subscription]);
  }

  async toggle({ room, delayMs }, client) {
    await this.#settle(client);
    const verb = this.model.client(client.name).rooms.has(room) ? "unsubscribe" : "subscribe";
    void this.fleet.hooks.expectSubscription(client.id);
    client.subscription = sleep(delayMs).then(() => client.request(`${verb}:${channelOf(room)}`, { id: this.globalName(keyOf(room)) }));
  }

  async await(_, client) {
    const { room, isCancelled } = this.model.client(client.name).subscription;
    if (isRefused(room)) this.fleet.refusingHook.refuse(client.id);
    const response = await client.subscription;
    // On a slow machine, the hook may time out first, which has the same effect.
    if (isRefused(room)) return assert.ok(response?.ok === false, "subscription was not refused");
    assert.ok(response?.ok || isCancelled, `subscription failed: ${response?.error?.code ?? "disconnected"}`);
  }

  async send({ way, commands }, client) {
    const results = await this.ways[way](commands.map((it) => this.#resolve(it)), client);
    for (const [position, { hasFailed }] of (results ?? []).entries()) {
      const { type } = commands[position];
      assert.ok(!hasFailed || (type === "emit" && this.fleet.hasLostNode), `${type} (${way}) failed`);
    }
    return { results };
  }

  burst() {
    return this.fleet.burst();
  }

  /** The seed stops the node once for all its programs, after `runUntilCrash`. */
  crash() {
    assert.ok(this.fleet.hasLostNode);
  }

  /** Gives a command global names, the room `target` that selects its sockets, and all such `targets`. */
  #resolve(command) {
    const { globalName } = this;
    const userRoom = (user) => user && `user:${globalName(user)}`;
    const client = this.clients.get(command.client);
    const room = globalName(command.room);
    const users = (command.user ? [command.user] : command.users)?.map(globalName);
    const target = client?.id ?? userRoom(command.user) ?? room;
    const targets = [target, ...(command.also ?? []).map(globalName), ...(command.crowd ? [`crowd:${command.crowd}`] : [])];
    while (targets.length < command.roomCount) targets.push(globalName(`end:empty${targets.length}`));
    const except = [userRoom(command.except), this.clients.get(command.exceptClient)?.id, command.exceptRole && globalName(ROLE_ROOM)];
    except.push(globalName(command.exceptRoom));
    return { ...command, client, room, also: command.also?.map(globalName), users, target, targets, except: except.filter(Boolean) };
  }

  /** Waits until the client has all that the model expects so far. */
  async #settle(client) {
    const { name, timeline } = client;
    const expected = this.model.client(name);
    const outstanding = () => {
      const { isConnected } = client;
      if (isConnected !== (expected.status === "online")) {
        return [{ kind: isConnected ? "not disconnected" : "disconnected without cause", detail: `step ${this.index}` }];
      }
      return this.#isHeldToRules(expected) ? findOutstanding(expected, timeline) : [];
    };
    await until("the client is up to date", () => outstanding().length === 0, WAIT_TIMEOUT_MS).catch(() => {
      this.#interruptIfRecordWriteFailed(client);
      this.violations.push(...outstanding().map((it) => ({ ...it, client: name })));
      throw new Aborted();
    });
  }

  /** A record write that outlasts a failover closes its connection: rule *rewrite* in docs/recovery.md. */
  #interruptIfRecordWriteFailed(client) {
    const { fleet } = this;
    const { status, node } = this.model.client(client.name);
    // Only a WebSocket's close frame has a cause.
    const mayBeUnavailable = client.transport !== "websocket" || client.timeline.at(-1)?.cause === "unavailable";
    const wasClosed = status === "online" && !client.isConnected && mayBeUnavailable;
    if (fleet.hasCrashed && wasClosed && fleet.nodes[node].log.includes("failed to write a recovery record")) throw new Interrupted();
  }

  async #judge() {
    const isClustered = this.fleet.nodes.length > 1;
    for (const expected of this.model.clients.filter((it) => this.#isHeldToRules(it))) {
      for (const violation of findViolations(expected, this.clients.get(expected.name).timeline, { isClustered })) {
        if (await this.#isExcused(violation)) this.excusedCount += 1;
        else this.violations.push({ ...violation, client: expected.name });
      }
    }
  }

  /** Rule 1 yields only after a crash or drain, and only if a node has counted a timeout. */
  async #isExcused({ missedRemoval }) {
    const { fleet } = this;
    return missedRemoval && fleet.hasLostNode && (await fleet.countOrderingTimeouts()) > fleet.timeoutsAtCrash;
  }

  #isHeldToRules({ nodes }) {
    return !nodes.some((node) => this.fleet.isOlder(node));
  }
}

function withTimeout(what, promise) {
  let timer;
  const timeout = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`timed out: ${what}`)), STEP_TIMEOUT_MS);
  });
  return Promise.race([promise, timeout]).finally(() => clearTimeout(timer));
}
