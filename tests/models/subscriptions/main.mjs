// Random use of @tidings/client, with the default limits per user, on a slow network that fails.
// Usage: main.mjs FIRST_SEED LAST_SEED STEPS. TRACE=1 prints the actions and packets of failed seeds.
// A seed fixes the actions, but not their timing.
import assert from "node:assert/strict";
import { runScenario } from "./scenario.mjs";

const CONCURRENT_SEEDS = 5;

const [first, last, steps] = process.argv.slice(2).map(Number);
assert.ok(first <= last && steps > 0, "usage: main.mjs FIRST_SEED LAST_SEED STEPS");

async function runSeed(seed) {
  const [cleanups, trace, began] = [[], [], Date.now()];
  const log = (...words) => process.env.TRACE && trace.push(`[${seed}] ${Math.round(performance.now())} ${words.join(" ")}`);
  try {
    await runScenario((cleanup) => cleanups.push(cleanup), seed, steps, log);
    console.log(`ok      seed ${seed} (${Date.now() - began} ms)`);
  } catch (error) {
    console.log([...trace, `FAILED  seed ${seed} with ${steps} steps`, error.stack].join("\n"));
    process.exitCode = 1;
  } finally {
    cleanups.toReversed().forEach((cleanup) => cleanup());
  }
}

let next = first;
const work = async () => {
  while (next <= last) await runSeed(next++);
};
await Promise.all(Array.from({ length: CONCURRENT_SEEDS }, work));
process.stdout.write("", () => process.exit());
