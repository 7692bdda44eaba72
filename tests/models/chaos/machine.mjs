// A machine that runs one node, with its own address, disk, wall clock and boot id.
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { json, text } from "node:stream/consumers";
import { until } from "../../clients/lib/check.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { Disk, SLOW_SYNC_LIBRARY } from "./disk.mjs";
import { execute, log, now, POLL_INTERVAL_MS, withTime } from "./support.mjs";

export const API_KEY = "chaos0test0api0key0123456789abcdefghij";
/** Longer than the 3 s for which a node holds an emit to a slot without an owner. */
const REQUEST_TIMEOUT_MS = 4000;
const PROBE_TIMEOUT_MS = 1500;
const READY_TIMEOUT_MS = 30_000;
/** `RestartSec=` of the systemd unit. */
const RESTART_DELAY_MS = 2000;
const LOSS_COUNTERS = /^tidings_(?:history_cuts_total|evictions_total\{item="event"\}) (\d+)$/gm;
const WITH_BOOT_ID = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"';

// `fetch` would take more processor time than the nodes do.
const agent = new http.Agent({ keepAlive: true });

export class Machine {
  /** Whether the load balancer may use the node while it is ready. */
  isInBalancer = true;
  /** Whether the node may be ready but unable to reach its peers. */
  isCutOff = false;
  /** Whether the node may exit by itself, and is then restarted as by systemd. */
  mayExit = false;
  isReady = false;
  /** The results of all health probes: `{ sentAt, at, code, status, reasons }`. */
  probes = [];
  /** The node's latest process: `{ hasCrashed, lossCount }`. */
  boot;
  #process;
  #lastPort = 7946;

  constructor(number, program, logDir, addressCount, { shardCount, libraries }) {
    this.shardCount = shardCount;
    this.libraries = libraries;
    this.name = `node-${number}`;
    this.address = `127.0.1.${number}`;
    this.clusterAddress = `${this.address}:7946`;
    /** The addresses at which peers reach the node. It advertises the first. */
    this.addresses = Array.from({ length: addressCount }, () => this.newAddress());
    this.program = program;
    this.logPath = `${logDir}/${this.name}.log`;
    this.logFile = fs.openSync(this.logPath, "a");
    // A short path, because the data directory holds a Unix socket.
    this.dir = `/run/${this.name}`;
    fs.mkdirSync(this.dir);
    this.disk = new Disk(`${this.dir}/disk`);
    this.env = { PATH: process.env.PATH, TIDINGS_CONFIG: `${this.dir}/tidings.toml` };
    this.setClockOffset(0);
    this.#renewBootId();
  }

  toString() {
    return this.name;
  }

  /** Returns a cluster address that the machine has not had yet. */
  newAddress() {
    return `${this.address}:${++this.#lastPort}`;
  }

  start(settings) {
    fs.writeFileSync(this.env.TIDINGS_CONFIG, settings);
    const libraries = [findTool("lib/libfaketimeMT.so.1"), SLOW_SYNC_LIBRARY, ...this.libraries];
    const serve = ["env", `LD_PRELOAD=${libraries.join(":")}`, this.program, "serve"];
    const args = ["--mount", "sh", "-c", WITH_BOOT_ID, `${this.dir}/boot_id`, ...serve];
    this.boot = { hasCrashed: false, lossCount: 0 };
    this.#process = spawn("unshare", args, {
      stdio: ["ignore", this.logFile, this.logFile],
      env: {
        ...this.env,
        TIDINGS_API_KEY: API_KEY,
        SYNC_DELAY_FILE: this.disk.syncDelayFile,
        FAKETIME_TIMESTAMP_FILE: `${this.dir}/clock`,
        FAKETIME_CACHE_DURATION: "1",
        FAKETIME_DONT_FAKE_MONOTONIC: "1",
        NO_FAKE_STAT: "1",
      },
    });
    this.#process.on("exit", (code, signal) => {
      const message = `${this} exited by itself with ${signal ?? code}`;
      if (!this.mayExit) throw new Error(message);
      log(`  ${message}`);
      this.boot.hasCrashed = true;
      setTimeout(() => this.start(settings), RESTART_DELAY_MS);
    });
  }

  waitUntilReady() {
    const isReady = async () => {
      await this.probe();
      return this.isReady;
    };
    return until(() => `${this} is ready: ${this.health}`, isReady, READY_TIMEOUT_MS, POLL_INTERVAL_MS);
  }

  signal(name) {
    this.#process.kill(name);
  }

  /** Ends the node and returns its exit code. */
  async stop(signal = "SIGTERM") {
    this.#process.removeAllListeners("exit");
    this.boot.hasCrashed = signal === "SIGKILL";
    this.signal(signal);
    const [code] = await once(this.#process, "exit");
    return code;
  }

  async cutPower() {
    await this.stop("SIGKILL");
    this.#renewBootId();
  }

  #renewBootId() {
    fs.writeFileSync(`${this.dir}/boot_id`, `${randomUUID()}\n`);
  }

  setClockOffset(seconds) {
    fs.writeFileSync(`${this.dir}/clock.new`, `${seconds < 0 ? "" : "+"}${seconds}\n`);
    fs.renameSync(`${this.dir}/clock.new`, `${this.dir}/clock`);
  }

  backUp() {
    return execute(this.program, ["backup", `${this.dir}/backup`], { env: this.env });
  }

  restore() {
    this.disk.erase();
    return execute(this.program, ["restore", `${this.dir}/backup`], { env: this.env });
  }

  async probe() {
    const sentAt = now();
    const { code, body } = await this.request("/health/ready", undefined, PROBE_TIMEOUT_MS);
    this.isReady = code === 200;
    this.probes.push({ sentAt, at: now(), code, status: body.status, reasons: body.reasons ?? [] });
    const health = [code, body.status, ...(body.reasons ?? [])].join(" ");
    if (health !== this.health) fs.writeSync(this.logFile, withTime(`health probe: ${health}\n`));
    this.health = health;
  }

  /** Returns whether the node's process has counted a reset history or an evicted event since the last call. */
  async takeLossReport() {
    const metrics = await text(await this.#send("GET", "/metrics"));
    const count = [...metrics.matchAll(LOSS_COUNTERS)].reduce((sum, [, value]) => sum + Number(value), 0);
    const hasRisen = count > this.boot.lossCount;
    this.boot.lossCount = count;
    return hasRisen;
  }

  /** Calls the API, and returns the body of a successful response. */
  async api(method, path) {
    const response = await this.#send(method, `/api/v1${path}`);
    if (response.statusCode >= 300) throw new Error(`${this} answered ${method} ${path} with ${await text(response)}`);
    return json(response);
  }

  /** Calls the private listener. `code` is the HTTP status, or else the name of a network error. */
  async request(path, body, timeoutMs) {
    try {
      const response = await this.#send(body ? "POST" : "GET", path, body, timeoutMs);
      return { code: response.statusCode, headers: response.headers, body: await json(response) };
    } catch (error) {
      return { code: error.code ?? error.message, body: {} };
    }
  }

  #send(method, path, body, timeoutMs = REQUEST_TIMEOUT_MS) {
    return new Promise((resolve, reject) => {
      const headers = { authorization: `Bearer ${API_KEY}` };
      const options = { host: this.address, port: 8081, path, method, headers, agent };
      const request = http.request(options, resolve).on("error", reject);
      request.setTimeout(timeoutMs, () => request.destroy(new Error("timeout")));
      request.end(JSON.stringify(body));
    });
  }
}
