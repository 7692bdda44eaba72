// A minimal runner for black-box drivers: named checks, each under a deadline, a summary, an exit
// code. A driver is no unit test: what it needs is arguments and plain output.
import assert from "node:assert/strict";
import { runWithinLimit } from "./share.mjs";

const DEADLINE_MS = 60_000;

const checks = [];

/** Declares a check; `when: false` leaves it out, for what a transport cannot do. */
export function check(name, body, { when = true } = {}) {
  if (when) checks.push({ name, body });
}

/**
 * Runs every declared check, prints the results and ends the process. `isSerial` is for checks that would disturb each
 * other, such as through a common server. Load is no reason: share.mjs limits that.
 */
export async function runChecks({ isSerial = false, deadlineMs = DEADLINE_MS } = {}) {
  const only = process.env.ONLY;
  const selected = checks.filter(({ name }) => !only || name.includes(only));
  const failures = [];
  const total = selected.length;
  const run = async ({ name, body }) => {
    const began = Date.now();
    try {
      await withDeadline(body, deadlineMs);
      console.log(`ok      ${name} (${Date.now() - began} ms)`);
    } catch (error) {
      failures.push(name);
      console.log(`FAILED  ${name} (${Date.now() - began} ms)\n${indent(error)}`);
    }
  };
  await runWithinLimit(selected, run, { isSerial });
  console.log(`${total - failures.length} passed, ${failures.length} failed`);
  // A run of nothing proves nothing.
  process.exit(failures.length || total === 0 ? 1 : 0);
}

async function withDeadline(body, deadlineMs) {
  const cleanups = [];
  let timer;
  try {
    const tooLate = new Promise((_, reject) => {
      timer = setTimeout(() => reject(new Error(`not done in ${deadlineMs} ms`)), deadlineMs);
    });
    await Promise.race([body((cleanup) => cleanups.push(cleanup)), tooLate]);
  } finally {
    clearTimeout(timer);
    cleanups.forEach((cleanup) => cleanup());
  }
}

function indent(error) {
  const foreign = /^ +at .*(node_modules|node:internal|clients\/lib\/check).*\n?/gm;
  return String(error?.stack ?? error).replaceAll(foreign, "").replaceAll(/^/gm, "        ");
}

export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** Returns `ms` under bench/latency, which enforces limits on wall-clock time, and else a check's deadline. */
export const latencyLimit = (ms) => (process.env.TIDINGS_ENFORCE_LATENCY ? ms : DEADLINE_MS);

/** Asks `probe` until it gives something truthy, and gives that. `what` may be a function, called on timeout. */
export async function until(what, probe, deadlineMs = 10_000, intervalMs = 20) {
  const began = Date.now();
  for (;;) {
    const found = await probe();
    if (found) return found;
    if (Date.now() - began >= deadlineMs) {
      assert.fail(`not so in ${deadlineMs} ms: ${typeof what === "function" ? what() : what}`);
    }
    await sleep(intervalMs);
  }
}

/** The arguments of the next `event` of an emitter. */
export function once(emitter, event, deadlineMs = 10_000) {
  return new Promise((done, reject) => {
    const timer = setTimeout(
      () => reject(new Error(`no "${event}" in ${deadlineMs} ms`)),
      deadlineMs,
    );
    emitter.once(event, (...args) => {
      clearTimeout(timer);
      done(args);
    });
  });
}

/** Every call of `event` from now on. */
export function collect(emitter, event) {
  const seen = [];
  emitter.on(event, (...args) => seen.push(args));
  return seen;
}
