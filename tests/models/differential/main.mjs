// The differential test: runs random programs on Socket.IO and on Tidings, and compares what clients
// and handlers see. The node's key comes from TIDINGS_API_KEY.
//
//   node differential/main.mjs PRIVATE_URL PUBLIC_URL [--first SEED] [--count N] [--way NAME] [--print]
//
// The ways are `Server` and `adapter`, by default both. `--way stock` checks that programs have one
// outcome on Socket.IO itself. `--print` only prints the programs.
import { parseArgs } from "node:util";
import { checkSeeds, formatFailure, shrinkFailure } from "./check.mjs";
import { generate } from "./generate.mjs";
import { formatProgram } from "./program.mjs";
import { stockWay, tidingsWays } from "./ways.mjs";

/** Number of failures that are shrunk and printed in full. */
const MAX_SHRUNK_FAILURES = 3;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { first: { type: "string" }, count: { type: "string" }, way: { type: "string" }, print: { type: "boolean" } },
});
const seeds = Array.from({ length: Number(values.count ?? 1) }, (_, index) => Number(values.first ?? 1) + index);

if (values.print) {
  for (const seed of seeds) console.log(`seed ${seed}\n${formatProgram(generate(seed))}\n`);
} else {
  const [privateUrl, publicUrl] = positionals;
  const all = [stockWay(), ...(await tidingsWays({ privateUrl, publicUrl, key: process.env.TIDINGS_API_KEY }))];
  const ways = all.filter(({ name }) => (values.way ? name === values.way : name !== "stock"));
  if (ways.length === 0) throw new Error(`unknown way ${values.way}; use ${all.map(({ name }) => name).join(", ")}`);

  const { failures, known } = await checkSeeds(seeds, ways, ({ seed, way }) => console.log(`seed ${seed} differs on ${way.name}`));
  for (const failure of failures.slice(0, MAX_SHRUNK_FAILURES)) console.log(`\n${formatFailure(await shrinkFailure(failure))}\n`);
  for (const [key, count] of known) console.log(`known difference in ${count} runs: ${key}`);
  const seconds = Math.round(performance.now() / 1000);
  console.log(`seeds ${seeds[0]} to ${seeds.at(-1)}: ${failures.length} failures in ${seconds} s`);
  // Socket.IO leaves timers behind, such as that of a closing polling transport.
  process.exit(failures.length === 0 ? 0 : 1);
}
