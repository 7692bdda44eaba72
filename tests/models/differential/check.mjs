// Checks programs against stock Socket.IO, and shrinks and formats those that differ.
import { generate } from "./generate.mjs";
import { KNOWN_DIFFERENCES } from "./known.mjs";
import { formatProgram } from "./program.mjs";
import { runProgram } from "./run.mjs";
import { shrink } from "./shrink.mjs";
import { stockWay } from "./ways.mjs";

/** Number of programs that run at the same time. */
const CONCURRENCY = 8;

/** Time after which something that has not happened counts as missing. Only a failing run takes it. */
const TIMEOUT_MS = 10_000;

/** The same for the shrinker, which runs many failing programs. */
const SHRINK_TIMEOUT_MS = 500;

const reference = stockWay();

/** Returns the `failures`, each `{ seed, program, way, step, differences }`, and the count of each `known` difference. */
export async function checkSeeds(seeds, ways, onFailure = () => {}) {
  const failures = [];
  const known = new Map();
  const check = async (seed) => {
    const program = generate(seed);
    const { steps: expected, failure: referenceFailure } = await runProgram(program, reference, { timeoutMs: TIMEOUT_MS });
    for (const way of referenceFailure ? [reference] : ways) {
      const failure = referenceFailure ?? (await runProgram(program, way, { expected, timeoutMs: TIMEOUT_MS })).failure;
      if (!failure) continue;
      const key = findKnownDifference(program, way, expected, failure);
      if (key) known.set(key, (known.get(key) ?? 0) + 1);
      else onFailure(failures[failures.push({ seed, program, way, ...failure }) - 1]);
    }
  };
  const remaining = seeds.values();
  const work = async () => {
    for (const seed of remaining) await check(seed);
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, work));
  return { failures: failures.sort((a, b) => a.seed - b.seed), known };
}

export async function shrinkFailure({ seed, program, way, step, differences }) {
  const hasTimedOut = (failure) => failure.differences.some(({ observer }) => observer === "runner");
  const fails = async (candidate) => {
    const run = await runProgram(candidate, reference, { timeoutMs: SHRINK_TIMEOUT_MS });
    if (run.failure) return way === reference ? run.failure : undefined;
    const { failure } = await runProgram(candidate, way, { expected: run.steps, timeoutMs: SHRINK_TIMEOUT_MS });
    // On a busy machine, any program can exceed the shrinker's short timeout.
    if (failure && hasTimedOut(failure) && !hasTimedOut({ differences })) return undefined;
    return failure && !findKnownDifference(candidate, way, run.steps, failure) ? failure : undefined;
  };
  const smallest = await shrink(program, { step, differences }, fails);
  return { seed, way, program: smallest.program, ...smallest.failure };
}

export function formatFailure({ seed, program, way, step, differences }) {
  const list = (name, entries) => `    ${name}:${entries.map((entry) => `\n      ${entry}`).join("") || " nothing"}`;
  return [
    `seed ${seed} on ${way.name}, reduced to:`,
    formatProgram(program),
    `step ${step} differs for:`,
    ...differences.flatMap(({ observer, expected, actual }) => [`  ${observer}`, list("Socket.IO", expected), list(way.name, actual)]),
  ].join("\n");
}

export function findKnownDifference(program, way, expected, { step, differences }) {
  const steps = program.steps.slice(0, step);
  const context = { program: { ...program, steps }, way: way.name, differences, history: expected.slice(0, step) };
  return KNOWN_DIFFERENCES.find(({ explains }) => explains(context))?.key;
}
