// Writes streams for `bench/run streams`. Arguments: the application's folder, streams, tokens a second, and seconds.
// It prints a line once all have started, writes their tokens after a line of input, and prints when each was stopped.
import { once } from "node:events";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const { Api } = createRequire(`${process.argv[2]}/`)("@tidings/emitter/api");
const [count, rate, seconds] = process.argv.slice(3).map(Number);
const api = new Api();
const begun = once(process.stdin, "data").then(() => performance.now());
/** @type {Record<number, number>} */
const stoppedAt = {};

/** Each token has five bytes, and tells its time. @param {number} index @param {AbortSignal} signal */
async function* generate(index, signal) {
  signal.onabort = () => (stoppedAt[index] = Date.now());
  const begunAt = await begun;
  for (let number = 0; number < rate * seconds; number++) {
    await sleep(Math.max(begunAt + ((number + index / count) / rate) * 1000 - performance.now(), 0));
    yield `${(Date.now() % 0x10000).toString(16).padStart(4, "0")} `;
  }
}

const room = (index) => `answer:user-${index}:${String(index).padStart(36, "0")}`;
const streams = await Promise.all(Array.from({ length: count }, (_, index) => api.startStream(room(index), (signal) => generate(index, signal))));
console.log("ready");
await Promise.all(streams.map(async ({ ended }, index) => (await ended) === "stopped" && (stoppedAt[index] ??= Date.now())));
console.log(JSON.stringify(stoppedAt));
