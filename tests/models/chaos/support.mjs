// Logging, waiting and running commands.
import { execFile } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export { sleep };

export const POLL_INTERVAL_MS = 200;

export const execute = promisify(execFile);

export const now = () => performance.now();

/** Lets all rooms emit at the same moments, which saves every process many wake-ups. */
export const sleepUntilTick = (intervalMs) => sleep(intervalMs - (now() % intervalMs) + 5);

/** Prefixes a line with the time of day, by which it can be found in the nodes' logs. */
export const withTime = (line) => `${new Date().toISOString().slice(11, 23)} ${line}`;

export const log = (line) => console.log(withTime(line));

/** Calls `action` for all items at once. */
export const inParallel = (items, action) => Promise.all(items.map((item) => action(item)));

/** Returns `count` different items. */
export function sample(random, items, count) {
  const rest = [...items];
  return Array.from({ length: count }, () => rest.splice(random.integer(0, rest.length - 1), 1)[0]);
}
