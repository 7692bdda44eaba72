// Runs one seed. Each step of its plan names a method of `Scenario`.
import { randomBytes } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { hs256 } from "../../clients/lib/tokens.mjs";
import { Model } from "./model.mjs";

/** Ends a seed that is stuck. The slowest seeds need half of this on a busy machine. */
const SEED_TIMEOUT_MS = 360_000;
const CHECK_INTERVAL_MS = 200;
const LIVE_EVENT_INTERVAL_MS = 1000;
const EMITS_PER_BATCH = 50;

export class Scenario {
  trace = [];
  downloadedBytes = 0;
  #link;
  #phone;
  /** Shared with the phone, which sleeps while this is 1. */
  #sleepFlag = new Int32Array(new SharedArrayBuffer(4));
  #end = new AbortController();
  #startedAt = performance.now();

  constructor(plan, node, packages) {
    Object.assign(this, { plan, node, packages, model: new Model(plan) });
  }

  get elapsedSeconds() {
    return (performance.now() - this.#startedAt) / 1000;
  }

  async run(network) {
    this.#link = await network.addLink(this.node, { ...this.plan.link, seed: this.plan.seed });
    const timer = setTimeout(() => this.#fail(new Error("did not catch up")), SEED_TIMEOUT_MS);
    await this.#runSteps(this.plan.steps).catch((error) => this.#fail(error));
    clearTimeout(timer);
    this.#end.abort();
    this.downloadedBytes = await this.#link.downloadedBytes();
    this.model.checkDownload(this.downloadedBytes);
    await this.#phone?.terminate();
  }

  open() {
    const { seed, client, transports, channel } = this.plan;
    const settings = { client, transports, channel, id: String(seed), ...hs256({ sub: `user${seed}` }, { expiresIn: "1h" }) };
    const workerData = { ...settings, url: this.#link.url, packages: this.packages, sleepFlag: this.#sleepFlag };
    this.#phone = new Worker(new URL("phone.mjs", import.meta.url), { workerData });
    this.#phone.on("error", (error) => this.#fail(error));
    this.#phone.on("message", (report) => {
      this.#record(report);
      this.model.handleReport(report);
    });
  }

  async emit(count) {
    const { channel, seed, eventBytes } = this.plan;
    const emits = Array.from({ length: count }, () => ({
      room: `${channel}:${seed}`,
      event: "message",
      // The text is random, so that compression cannot hide a repeated download.
      data: { number: this.model.emittedCount++, text: randomBytes(eventBytes).toString("base64").slice(0, eventBytes) },
    }));
    while (emits.length > 0) await this.node.api("POST", "/emit/batch", emits.splice(0, EMITS_PER_BATCH));
  }

  async trickle(count) {
    for (let sent = 0; sent < count; sent++) {
      await this.wait(LIVE_EVENT_INTERVAL_MS);
      await this.emit(1);
    }
  }

  async sleep() {
    this.model.handleFault();
    await this.#link.setUp(false);
    Atomics.store(this.#sleepFlag, 0, 1);
    this.#phone.postMessage("sleep");
  }

  async wake() {
    await this.#link.setUp(true);
    Atomics.store(this.#sleepFlag, 0, 0);
    Atomics.notify(this.#sleepFlag, 0);
  }

  async forget() {
    this.model.handleFault();
    await this.#link.forgetConnections();
  }

  /** Changes networks. The page notices that, but the node does not. */
  async drop(downMs) {
    await Promise.all([this.#link.setUp(false), this.forget()]);
    this.#phone.postMessage("offline");
    await this.wait(downMs);
    await this.#link.setUp(true);
    this.#phone.postMessage("online");
  }

  /** Drops the link until the seed ends, so that a client that starts over never finishes. */
  startFlapping(periods) {
    const steps = periods.flatMap(({ upMs, downMs }) => [["wait", upMs], ["drop", downMs]]);
    this.#runSteps(steps).then(() => this.startFlapping(periods), (error) => this.#fail(error));
  }

  wait(ms) {
    return delay(ms, undefined, { signal: this.#end.signal });
  }

  async waitUntilSubscribed() {
    while (!this.model.isSubscribed) await this.wait(CHECK_INTERVAL_MS);
  }

  async waitUntilCurrent() {
    while (!this.model.isCurrent) await this.wait(CHECK_INTERVAL_MS);
  }

  async #runSteps(steps) {
    for (const [step, argument] of steps) {
      this.#record({ step, argument, downloadedBytes: await this.#link.downloadedBytes() });
      await this[step](argument);
    }
  }

  #record(entry) {
    this.trace.push(`${this.elapsedSeconds.toFixed(2)} ${JSON.stringify(entry)}`);
  }

  #fail(error) {
    if (!this.#end.signal.aborted) this.model.failures.add(error.message);
    this.#end.abort();
  }
}
