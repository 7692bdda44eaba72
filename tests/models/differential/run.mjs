// Runs a program on one way (see ways.mjs), and records or checks its trace.
import { setImmediate as nextTurn } from "node:timers/promises";
import { Application, describeHandshake, RUN_EVENT } from "./application.mjs";
import { Client, OldClient } from "./client.mjs";
import { ACK_TIMEOUT_MS, execute, sourceOf } from "./program.mjs";
import { compare, Trace } from "./trace.mjs";

/** Interval at which a condition is checked if no event announces it. */
const POLL_INTERVAL_MS = 20;

/** Prefix of the observers of callbacks that the runner has let time out. */
const AFTER_TIMEOUT = "after the timeout of ";

class Timeout extends Error {
  asDifference() {
    return { observer: "runner", expected: [], actual: [this.message] };
  }
}

/**
 * Returns `steps`, the trace of each step, and the first `failure`, if any: `{ step, differences }`.
 * `expected` has the steps of another run. `timeoutMs` bounds the wait for what has not happened.
 */
export async function runProgram(program, way, { expected, timeoutMs }) {
  const deployment = await way.start(program);
  const run = new Run(program, deployment, expected, timeoutMs);
  const failure = await run.runSteps();
  const steps = run.trace.steps.slice(0, -1);
  const closeFailure = await run.close();
  return { steps, failure: failure ?? closeFailure };
}

class Run {
  trace = new Trace(() => this.notify());
  /** The current step. */
  step;
  /** The latest server socket of each client and namespace. */
  #sockets = new Map();
  /** How often each statement has run in this step. */
  #executions = new Map();
  #ackTimers = [];
  #isExpiring = false;
  /** Counts what happens on servers and may have further effects. */
  #activity = 0;
  #deferred = 0;
  #marker = 0;
  #wake;

  constructor(program, deployment, expected, timeoutMs) {
    Object.assign(this, { program, deployment, expected, timeoutMs });
    this.applications = deployment.servers.map((io, index) => new Application(this, io, index));
    this.clients = program.clients.map(({ isOld }, index) => {
      return new (isOld ? OldClient : Client)(this, index, deployment.clientOptions);
    });
  }

  async runSteps() {
    let step = 0;
    try {
      await this.until(() => this.deployment.isReady(), "the servers to link");
      for (this.step of this.program.steps) {
        step += 1;
        this.#executions.clear();
        await this.#start(this.step);
        await this.#finishStep(step === this.program.steps.length);
        const differences = this.#differences();
        this.trace.startStep();
        if (differences.length > 0) return { step, differences };
      }
    } catch (error) {
      if (!(error instanceof Timeout)) throw error;
      return { step, differences: [error.asDifference(), ...this.#differences()] };
    }
  }

  /** Closes clients and servers. Returns a failure if `io.close()` does not finish. */
  async close() {
    for (const client of this.clients) client.destroy();
    let isClosed = false;
    this.deployment.close().then(() => {
      isClosed = true;
      this.notify();
    });
    const failure = (error) => ({ step: this.program.steps.length, differences: [error.asDifference()] });
    return this.until(() => isClosed, "io.close()").catch(failure);
  }

  /** Has the step settle for another round. */
  noteActivity() {
    this.#activity += 1;
  }

  record(observer, what, ...values) {
    this.noteActivity();
    this.trace.record(observer, what, ...values);
  }

  /** Names a server socket's id, and returns the observer for its handlers. */
  register(socket) {
    const { client } = socket.handshake.query;
    const { names } = this.trace;
    if (!names.has(socket.id)) names.set(socket.id, `<id ${names.size} of client ${client}>`);
    this.#sockets.set(`${client}${socket.nsp.name}`, socket);
    return `handlers of client ${client}`;
  }

  socketOf(client, nsp) {
    return this.#sockets.get(`${client}${nsp}`);
  }

  /** Runs statements in one tick. Those that need a missing socket or namespace are skipped. */
  executeAll(statements, scope) {
    this.noteActivity();
    for (const statement of statements) {
      const source = sourceOf(statement);
      const key = `${source}${scope.socket ? ` for ${this.trace.describe(scope.socket.id)}` : ""}`;
      this.#executions.set(key, (this.#executions.get(key) ?? 0) + 1);
      const observer = `${key} #${this.#executions.get(key)}`;
      const report = (...values) => this.record(`${this.#isExpiring ? AFTER_TIMEOUT : ""}${observer}`, "result", ...values);
      try {
        this.#captureAckTimers(() => execute(statement, { ...scope, report, callback: this.#callback(report) }));
      } catch (error) {
        report("threw", error.message);
      }
    }
  }

  /** Calls `action` in a later turn of the event loop. The step does not settle before that. */
  defer(action) {
    this.#deferred += 1;
    setImmediate(() => {
      this.#deferred -= 1;
      this.noteActivity();
      action();
    });
  }

  /** Has `until` check its condition. */
  notify() {
    this.#wake?.();
  }

  async until(condition, what) {
    const deadline = performance.now() + this.timeoutMs;
    while (!(await condition())) {
      if (performance.now() > deadline) throw new Timeout(`timed out waiting for ${what}`);
      let timer;
      await new Promise((resolve) => (timer = setTimeout((this.#wake = resolve), POLL_INTERVAL_MS)));
      clearTimeout(timer);
    }
  }

  async #start({ kind, client: index, nsp, statements }) {
    const client = this.clients[index];
    const socket = client.socket(nsp);
    if (kind === "connect") {
      // Each new connection of a client goes to the next server.
      const { urls } = this.deployment;
      const wasOpen = client.isOpen;
      if (!wasOpen) await client.open(urls[(index + client.connectionCount) % urls.length]);
      // Still in flight may be events that the disconnected socket ignores, or an old client's first connect.
      if (wasOpen || client instanceof OldClient) await this.#settle();
      this.executeAll(statements, { client: socket });
      socket.connect();
    } else if (kind === "server") {
      const serverSocket = this.socketOf(index, nsp);
      const application = this.applications[client.server];
      this.executeAll(statements, application.scope(nsp, serverSocket?.connected ? serverSocket : undefined));
    } else if (kind === "drop" || kind === "close") {
      client[kind]();
      // A marker that is written to a closing WebSocket would turn the reason into an error.
      await this.until(() => client.isClosed, `${client.name} to be closed`);
    } else if (socket.connected) {
      if (kind === "handler") socket.emit(RUN_EVENT);
      else this.executeAll(statements, { client: socket });
    }
  }

  /**
   * Waits until nothing is in flight. In each round a marker goes from every server through the other
   * server, if any, to every client and back, behind all that was sent on those paths before.
   */
  async #settle() {
    for (let activity; activity !== this.#activity || this.#deferred > 0; ) {
      activity = this.#activity;
      await nextTurn();
      const marker = (this.#marker += 1);
      for (const { markers } of this.applications) {
        if (this.applications.length === 1) markers.emit("marker", 0, marker);
        else markers.serverSideEmit("relay", marker);
      }
      const hasReturned = (client) => client.isOpen && this.applications.every((_, it) => client.markers[it] === marker);
      const isRelayed = () => this.applications.length === 1 || this.applications.every((it) => it.relayedMarker === marker);
      await this.until(() => isRelayed() && this.clients.every((it) => it.isClosed || hasReturned(it)), "a marker");
      await nextTurn();
    }
  }

  /** Waits for all effects of a step, and lets the acknowledgements that are still missing time out. */
  async #finishStep(isLast) {
    const { expected, program } = this;
    // With two servers, a broadcast can be overtaken. Its acknowledgements must still arrive.
    const isReordered = (it) => program.servers === 2 && it.actual.every((entry) => it.expected.includes(entry));
    const isAwaited = (it) => !it.observer.startsWith(AFTER_TIMEOUT) && it.actual.length < it.expected.length;
    const isDecided = (all) => !all.some(isAwaited) || all.some((it) => !it.isIncomplete && !isReordered(it));
    await this.until(() => isDecided(this.#differences()), "missing entries");
    // Even a single adapter asks its node for `fetchSockets`. The continuation belongs to this step.
    await this.until(() => !this.#hasPendingRequests(), "requests to other servers");
    // One server's link keeps its order, so what arrives too late for this step shows in the next.
    if (!expected || program.servers > 1 || isLast || this.#pendingAckTimers().length > 0) await this.#settle();
    else await nextTurn();
    this.#isExpiring = true;
    for (const { timer, expire } of this.#pendingAckTimers()) {
      clearTimeout(timer);
      expire();
    }
    this.#isExpiring = false;
  }

  #hasPendingRequests() {
    return this.deployment.servers.some((io) => io.sockets.adapter.requests?.size > 0);
  }

  #differences() {
    return this.expected ? compare(this.expected[this.trace.steps.length - 1], this.trace.current) : [];
  }

  #callback(report) {
    const sorted = (values) => values.map((it) => this.trace.describe(it)).sort().map(Symbol);
    const describeSocket = ({ id, rooms, data, handshake }) => [id, rooms, data, describeHandshake(handshake)];
    return Object.assign((...values) => report(...values), {
      unordered: (error, responses) => report(error, sorted(responses)),
      sockets: (sockets) => report(sorted(sockets.map(describeSocket))),
    });
  }

  /** Runs `action`, and keeps the acknowledgement timers that it starts. */
  #captureAckTimers(action) {
    const original = globalThis.setTimeout;
    globalThis.setTimeout = (expire, delay, ...args) => {
      const timer = original(expire, delay, ...args);
      if (delay === ACK_TIMEOUT_MS) this.#ackTimers.push({ timer: timer.unref(), expire: () => expire(...args) });
      return timer;
    };
    try {
      action();
    } finally {
      globalThis.setTimeout = original;
    }
  }

  #pendingAckTimers() {
    return (this.#ackTimers = this.#ackTimers.filter(({ timer }) => !timer._destroyed));
  }
}
