// Runs the programs of one seed at the same time, on shared nodes.
import fs from "node:fs";
import path from "node:path";
import { hasLargeMachines, LARGE_MACHINE_CORES } from "../../clients/lib/cores.mjs";
import { Random } from "../../clients/lib/random.mjs";
import { sleep } from "../../clients/lib/check.mjs";
import { Execution } from "./execute.mjs";
import { Fleet } from "./fleet.mjs";
import { generateProgram } from "./generate.mjs";
import { formatFailure, formatFields, summarize } from "./report.mjs";
import { drawSetup } from "./setup.mjs";
import { openWays } from "./ways.mjs";

/** Programs that run at once. The limit keeps a slow machine from overloading its nodes. */
const CONCURRENCY = 30;
/** Spreads the programs, so that they load the nodes evenly and meet all phases of a failover. */
const START_INTERVAL_MS = 35;
const PROGRAM_SEED_STRIDE = 100_003;

/** Prints the seed's result, and returns the number of programs that failed. */
export async function runSeed(seed, options) {
  const { shapes, programs, logs } = options;
  // An older node may not serve event streams.
  const excluded = options.older ? [...options.without, "sse"] : options.without;
  const setup = drawSetup(new Random(seed), shapes[(seed - 1) % shapes.length], excluded);
  if (hasLargeMachines(seed)) {
    const random = new Random(-seed);
    Object.assign(setup, { cores: LARGE_MACHINE_CORES, shards: setup.shards.map(() => random.integer(1, 16)) });
  }
  const cleanups = [];
  const fleet = new Fleet((cleanup) => cleanups.push(cleanup), setup, options);
  const dir = path.join(logs, `seed-${seed}`);
  fs.rmSync(dir, { recursive: true, force: true });
  try {
    await fleet.start();
    return await report(seed, fleet, await runPrograms(seed, fleet, programs), dir);
  } catch (error) {
    console.log(`seed ${seed} FAILED; logs are in ${dir}`, error);
    saveLogs(fleet, dir);
    return programs.length;
  } finally {
    for (const cleanup of cleanups.reverse()) await cleanup();
  }
}

async function runPrograms(seed, fleet, numbers) {
  const ways = await openWays(fleet);
  await fleet.connectBystanders();
  const executions = numbers.map((number) => {
    const program = generateProgram(new Random(seed * PROGRAM_SEED_STRIDE + number), fleet.setup);
    return new Execution(number, program, { fleet, ways });
  });
  if (fleet.setup.stopSignal) {
    await forEachConcurrently(executions, CONCURRENCY, (it) => it.runUntilCrash());
    await fleet.crash();
  }
  // Most programs only wait during a failover.
  await forEachConcurrently(executions, fleet.hasCrashed ? 2 * CONCURRENCY : CONCURRENCY, (it) => it.runToEnd());
  return executions;
}

function forEachConcurrently(items, concurrency, action) {
  const queue = items.values();
  const work = async (_, position) => {
    await sleep(position * START_INTERVAL_MS);
    for (const item of queue) await action(item);
  };
  return Promise.all(Array.from({ length: Math.min(concurrency, items.length) }, work));
}

async function report(seed, fleet, executions, dir) {
  const failures = executions.filter((it) => it.violations.length > 0).sort((a, b) => a.trace.length - b.trace.length);
  const excused = executions.reduce((sum, it) => sum + it.excusedCount, 0);
  const interrupted = executions.filter((it) => it.isInterrupted).length;
  const timeouts = await fleet.countOrderingTimeouts();
  console.log(`seed ${seed}: ${formatFields(fleet.setup)}`);
  console.log(`  ${failures.length} of ${executions.length} failed, ${interrupted} interrupted; ${timeouts} ordering timeouts, ${excused} events excused`);
  if (failures.length === 0 && interrupted <= executions.length / 2) return 0;
  saveLogs(fleet, dir);
  if (failures.length === 0) {
    console.log(`  too few programs ran to their end; the logs are in ${dir}`);
    return interrupted;
  }
  for (const it of failures) fs.writeFileSync(`${dir}/program-${it.number}.txt`, formatFailure(seed, it));
  console.log(summarize(failures).join("\n"));
  console.log(`  all failures are in ${dir}; the shortest follows\n\n${formatFailure(seed, failures[0])}`);
  return failures.length;
}

function saveLogs({ nodes }, dir) {
  fs.mkdirSync(dir, { recursive: true });
  for (const [index, { log }] of nodes.entries()) fs.writeFileSync(`${dir}/node-${index}.log`, log);
}
