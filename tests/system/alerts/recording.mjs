// Records the metrics of real nodes, and replays them through promtool and the shipped rules.
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { sleep } from "../../clients/lib/check.mjs";
import { createTempDir, spawnChild } from "../../clients/lib/node.mjs";

/** @typedef {import("../../clients/lib/node.mjs").Node} Node */
/** @typedef {() => Promise<unknown>} Action */

const RULES = fileURLToPath(new URL("../../../packaging/prometheus/tidings.rules.yml", import.meta.url));
const UNPACKED_PROMTOOL = fileURLToPath(new URL("../../../.tools/promtool/usr/bin/promtool", import.meta.url));
const USED_METRICS = new Set(readFileSync(RULES, "utf8").match(/\b(up|process_\w+|tidings_\w+)\b/g));
/** Longer than every `for` but that of an expiring certificate. */
const HOLD_MINUTES = 18;
const SCRAPE_TIMEOUT_MS = 5000;

export class Recording {
  /** @type {Map<string, (number | "stale")[]>} The samples of each series, indexed by the replay's second. */
  #series = new Map();
  /** @type {Map<Node, number>} */
  #podNumbers = new Map();
  /** @type {Map<unknown, number>} Seconds that `hold` has added to the uptime of each process. */
  #skippedByProcess = new Map();
  #second = 0;

  /** @param {Node[]} targets The nodes that Prometheus knows of. A test may change the list. */
  constructor(targets) {
    this.targets = [...targets];
  }

  /**
   * Records an action in real time, so that a passing state is replayed with its true duration.
   * @param {Action} action
   */
  async during(action) {
    const [firstSecond, startedAt] = [this.#second, Date.now()];
    const running = action();
    const done = Promise.allSettled([running]);
    do {
      this.#second = Math.max(this.#second + 1, firstSecond + Math.round((Date.now() - startedAt) / 1000));
      await this.#scrape();
    } while (!(await Promise.race([done, sleep(1000)])));
    await running;
    // Otherwise a state that has just passed would last until the next scrape, which may be a minute later.
    this.#second++;
    await this.#scrape();
  }

  /**
   * Records a lasting state: each scrape is replayed a minute after the previous one.
   * @param {Action} [traffic] The traffic of one minute.
   */
  async hold(traffic) {
    for (let minute = 0; minute < HOLD_MINUTES; minute++) {
      await traffic?.();
      this.#second += 60;
      for (const { child } of this.targets) {
        this.#skippedByProcess.set(child, (this.#skippedByProcess.get(child) ?? 0) + 60);
      }
      await this.#scrape();
    }
  }

  async #scrape() {
    const samples = new Map((await Promise.all(this.targets.map((node) => this.#scrapeNode(node)))).flat());
    for (const name of samples.keys()) if (!this.#series.has(name)) this.#series.set(name, []);
    for (const [name, values] of this.#series) values[this.#second] = samples.get(name) ?? "stale";
  }

  /**
   * @param {Node} node
   * @returns {Promise<[string, number][]>}
   */
  async #scrapeNode(node) {
    if (!this.#podNumbers.has(node)) this.#podNumbers.set(node, this.#podNumbers.size);
    const number = this.#podNumbers.get(node);
    const target = `job="tidings",instance="host-${number}",pod="pod-${number}"`;
    const page = await Promise.race([node.metrics().catch(() => ""), sleep(SCRAPE_TIMEOUT_MS)]);
    const lines = [...(page ? `up 1\n${page}` : "up 0").matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)];
    return lines.filter(([, name]) => USED_METRICS.has(name)).map(([, name, labels, value]) => {
      const skipped = name === "tidings_uptime_seconds" ? (this.#skippedByProcess.get(node.child) ?? 0) : 0;
      return [`${name}{${target},${labels ?? ""}}`, Number(value) + skipped];
    });
  }

  /**
   * Asserts that exactly these alerts have fired so far, and that each names its pod.
   * @param {string[]} expected Names without the prefix `Tidings`.
   */
  async assertFired(...expected) {
    const fired = `max_over_time(ALERTS{alertstate="firing"}[${this.#second}s])`;
    const withoutPod = `max_over_time(ALERTS{alertname!="TidingsNoNodes",pod=""}[${this.#second}s])`;
    const test = {
      interval: "1s",
      input_series: [...this.#series].map(([series, values]) => ({
        series,
        values: Array.from(values, (it) => it ?? "_").join(" "),
      })),
      promql_expr_test: [
        {
          expr: `group by (alertname) (${fired})`,
          eval_time: `${this.#second}s`,
          exp_samples: expected.map((name) => ({ labels: `{alertname="Tidings${name}"}`, value: 1 })),
        },
        { expr: withoutPod, eval_time: `${this.#second}s`, exp_samples: [] },
      ],
    };
    const file = `${createTempDir("alerts-")}/test.json`;
    writeFileSync(file, JSON.stringify({ rule_files: [RULES], evaluation_interval: "10s", tests: [test] }));
    const child = spawnChild(existsSync(UNPACKED_PROMTOOL) ? UNPACKED_PROMTOOL : "promtool", ["test", "rules", file]);
    const [[code], ...output] = await Promise.all([once(child, "close"), text(child.stdout), text(child.stderr)]);
    assert.equal(code, 0, output.join(""));
  }
}
