// Calls every row at one node in waves, and judges the responses.
import assert from "node:assert/strict";
import { sleep } from "../../clients/lib/check.mjs";
import { waitUntil } from "./cluster.mjs";
import { openConnection, sendRequest } from "./request.mjs";
import { CLIENT_ROWS, OPERATOR_ROWS } from "./table.mjs";
import { User } from "./user.mjs";

export const ROWS = Object.entries(CLIENT_ROWS).flatMap(([call, rows]) =>
  rows.flatMap((row) => Array(row.repeats ?? 1).fill({ ...row, call, title: row.name ? `${call} (${row.name})` : call })),
);
const FIRST_WAVE_INTERVAL_MS = 100;
const MAX_WAVE_INTERVAL_MS = 1000;
/** `LIFETIME_WITHOUT_QUORUM` of daemon/src/http/private/connection.rs, and a margin for the timer. */
const OLD_CONNECTION_AGE_MS = 1100;
const MAX_QUOTED_CHARS = 200;

/** The outcomes of a call whose response is not false, besides `NO_PROMISE` of table.mjs. */
const [TRUE, INCOMPLETE, ERROR] = ["true", "incomplete", "error"];

const lists = ({ unreachable = [] }, node) => node.names.some((name) => unreachable.includes(name));

/** What a state requires of a response, beyond not being false. */
export const RULES = {
  hasNotJoined({ reply, result }) {
    assert.equal(result.error?.code, "unavailable", "a node that has not joined must be unavailable");
    assert.ok(reply.closes, "the response lacks `Connection: close`");
  },

  lacksOnlyPeer({ result }, { home }) {
    assert.ok(lists(result, home), "the other node is not listed");
  },

  /** Needs `ageConnections`. */
  hasNoQuorum({ row, reply, result }, { home, third }) {
    if (row.needsNoQuorum) assert.ok(!result.error, "a node without a quorum must do what it can");
    if (result.unreachable?.length) assert.ok(lists(result, home) && lists(result, third), "a missing voter is not listed");
    // Another node would give the same 4xx.
    assert.ok(reply.closes || (reply.status >= 400 && reply.status < 500), "the response lacks `Connection: close`");
  },
};

export class Calls {
  /** The reasons for which a row has failed, by moment and title. */
  #failures = new Map();
  #outcomeCounts = new Map();
  #waves = [];
  /** Waves that are prepared, but not sent. */
  #stock = [];

  constructor(nodes) {
    this.nodes = nodes;
  }

  /** Connects the clients of one call per row. */
  async prepare(rows = ROWS) {
    const prepareCall = async (row) => {
      const user = new User(this.nodes.home);
      return { row, user, ...(await row.prepare(user, this.nodes)) };
    };
    return { calls: await Promise.all(rows.map(prepareCall)) };
  }

  /** Prepares waves in advance, so that `sendUntil` need not pause. */
  async prepareStock(count) {
    while (this.#stock.length < count) this.#stock.push(await this.prepare());
  }

  /** Makes the changes that the rows want the called node to miss. */
  async makeChanges(...waves) {
    for (const wave of [...waves, ...this.#stock]) {
      wave.changes ??= Promise.all(wave.calls.map((call) => call.meanwhile?.()));
      await wave.changes;
    }
  }

  /** Gives each call a connection that is old enough for a node without a quorum to close it. */
  async ageConnections(...waves) {
    const connect = async (call) => (call.agent = await openConnection(this.nodes.called));
    await Promise.all(waves.flatMap(({ calls }) => calls.map(connect)));
    await sleep(OLD_CONNECTION_AGE_MS);
  }

  /**
   * Sends a wave's calls and those of the operators, all at once.
   * @param {string} moment Names the wave in the report.
   * @param {object} [options]
   * @param {Function} [options.rule] One of `RULES`.
   * @param {boolean} [options.mayLoseLiveEvents] Set if docs/guarantees.md allows that in this state.
   * @param {boolean} [options.mayBeClosed] Set if the node may have closed its port.
   * @param {Promise} [options.heldUntil] Delays the end of each request.
   * @param {Promise} [options.homeReturned] Delays the checks while the clients' node is away.
   * @returns `written` resolves when the requests are sent, `answered` when they have responses, and `judged` when their effects are checked.
   */
  send(moment, wave, options) {
    assert.ok(wave.changes, "the wave's changes must be made first");
    Object.assign(wave, { moment }, options);
    const start = (title, name, request, judge) => {
      const { written, reply } = sendRequest(this.nodes.called, name, request, { heldUntil: wave.heldUntil, agent: request.agent });
      return { written, reply, judged: reply.then((it) => this.#record(wave, title, it, () => judge(it))) };
    };
    const requests = [
      ...wave.calls.map((call) => start(call.row.title, call.row.call, call, (reply) => this.#judge(wave, Object.assign(call, { reply })))),
      ...Object.entries(OPERATOR_ROWS).map(([name, row]) => start(name, name, row, (reply) => judgeOperatorReply(row, reply))),
    ];
    wave.written = Promise.all(requests.map(({ written }) => written));
    wave.answered = Promise.all(requests.map(({ reply }) => reply));
    wave.judged = Promise.all(requests.map(({ judged }) => judged));
    this.#waves.push(wave);
    return wave;
  }

  /** Sends a wave from the stock, or else a new one. */
  async sendNext(moment, options) {
    const wave = this.#stock.shift() ?? (await this.prepare());
    await this.makeChanges(wave);
    return this.send(moment, wave, options);
  }

  /** Sends waves at growing intervals until `condition` holds, and one more right then. */
  async sendUntil(moment, what, condition, options) {
    let isOver = false;
    const end = waitUntil(what, condition).finally(() => (isOver = true));
    // The race below reports a timeout, but may not be waiting yet.
    end.catch(() => {});
    for (let intervalMs = FIRST_WAVE_INTERVAL_MS; !isOver; intervalMs = Math.min(2 * intervalMs, MAX_WAVE_INTERVAL_MS)) {
      await this.sendNext(moment, options);
      await Promise.race([end, sleep(intervalMs)]);
    }
    await this.sendNext(`as soon as ${what}`, options);
  }

  /** Checks the waves so far, including their emits. The network must work by now. */
  async verifyDeliveries() {
    const waves = this.#waves.splice(0);
    await Promise.all(waves.map(({ judged }) => judged));
    const verifyDelivery = (wave, call) =>
      this.#record(wave, call.row.title, call.reply, async () => {
        call.outcome = (await call.verifyDelivery(call.result, wave)) ?? TRUE;
      });
    await Promise.all(waves.flatMap((wave) => wave.calls.filter((call) => call.awaitsDelivery).map((call) => verifyDelivery(wave, call))));
    for (const { moment, calls } of waves) {
      const counts = this.#outcomeCounts.get(moment) ?? {};
      for (const { user, outcome = "false" } of calls) {
        counts[outcome] = (counts[outcome] ?? 0) + 1;
        user.close();
      }
      this.#outcomeCounts.set(moment, counts);
    }
  }

  /**
   * Requires a true and complete response for every row, so that errors alone cannot pass.
   * A row is repeated after an honest failure, which a slow machine can cause at any time.
   */
  async requireService(moment) {
    let rows = ROWS;
    const isServed = ({ outcome, reply }) => outcome === TRUE && !reply.closes;
    await waitUntil(
      () => `the node serves ${rows.map(({ title }) => title).join(", ")}, and keeps the connection`,
      async () => {
        const wave = await this.prepare(rows);
        await this.makeChanges(wave);
        this.send(moment, wave);
        await this.verifyDeliveries();
        rows = wave.calls.filter((call) => call.outcome && !isServed(call)).map(({ row }) => row);
        return rows.length === 0;
      },
    );
  }

  /** Returns how many calls had each outcome, as one line per moment. */
  summarize() {
    const format = (counts) => Object.keys(counts).sort().map((outcome) => `${counts[outcome]} ${outcome}`);
    return [...this.#outcomeCounts].map(([moment, counts]) => `${moment}: ${format(counts).join(", ")}`);
  }

  /** Returns one line for each row that has failed at a moment, with the first such response. */
  listFailures() {
    const format = ([key, reasons]) => `${key}${reasons.length > 1 ? `, ${reasons.length} times` : ""}: ${reasons[0]}`;
    return [...this.#failures].map(format).sort();
  }

  /** Sets the call's `outcome`, unless its response is false or it awaits a delivery. */
  async #judge(wave, call) {
    const { row, reply } = call;
    const { home } = this.nodes;
    if (reply.failure) return (call.outcome = ERROR);
    const result = (call.result = reply.status === row.status && row.unwrap ? row.unwrap(reply.body) : reply.body);
    const isRefusedItem = reply.status < 300 && ["unavailable", "draining"].includes(result.error?.code);
    if (reply.status >= 500 || isRefusedItem) {
      call.outcome = ERROR;
    } else if (reply.status < 300 && lists(result, home)) {
      call.outcome = INCOMPLETE;
    } else {
      const lacksNodes = result.unreachable?.length > 0;
      // A logout that lists nodes has a body.
      const status = (wave.homeReturned && row.statusWhileAbsent) ?? row.status;
      assert.equal(reply.status, status === 204 && lacksNodes ? 200 : status, `the status must be ${status}`);
      assert.ok(reply.status >= 400 || !result.error, "the emit was rejected");
      await wave.homeReturned;
      if (call.verifyDelivery) call.awaitsDelivery = true;
      else call.outcome = (await call.verify(result, wave)) ?? (lacksNodes && !row.listsDeadNodes ? INCOMPLETE : TRUE);
    }
    wave.rule?.(call, this.nodes);
  }

  /** Runs `judge`, and records why it fails. */
  async #record(wave, title, reply, judge) {
    try {
      assert.ok(!reply.failure || wave.mayBeClosed, "the node did not respond");
      await judge();
    } catch (error) {
      const key = `${wave.moment}: ${title}`;
      const response = reply.failure ?? `${reply.status} ${reply.text.slice(0, MAX_QUOTED_CHARS)}`;
      this.#failures.set(key, [...(this.#failures.get(key) ?? []), `${error.message.split("\n")[0]}; got ${response}`]);
    }
  }
}

function judgeOperatorReply({ statuses, field }, { failure, status, body }) {
  if (failure) return;
  assert.ok(statuses.includes(status) && (!field || field in body), "an operator's route must answer");
}
