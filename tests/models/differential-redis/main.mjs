// The differential test with three processes: on three nodes, random programs must give what they give on Redis.
//
//   TIDINGS_BINARY=… node differential/processes/main.mjs [--first SEED] [--count N] [--way NAME]
import { isDeepStrictEqual, parseArgs } from "node:util";
import { API_KEY, atExit, BACKPLANE, startCluster } from "../../clients/lib/node.mjs";
import { startRedis } from "../../clients/lib/redis.mjs";
import { generate, PROCESS_COUNT } from "./generate.mjs";
import { runProgram, Worker } from "./run.mjs";

const { values } = parseArgs({
  options: { first: { type: "string", default: "1" }, count: { type: "string", default: "1" }, way: { type: "string" } },
});
process.env.TIDINGS_API_KEY = API_KEY;

const [redis, steady, restarting, ...workers] = await Promise.all([
  startRedis(),
  startCluster(atExit, 3, "", BACKPLANE),
  startCluster(atExit, 3, "", BACKPLANE),
  ...Array.from({ length: PROCESS_COUNT }, () => new Worker().spawn()),
]);

/** A restart disconnects the clients of `Server` and the subscribers of `listen.pubsub`, so only one way has them. */
const WAYS = {
  url: (nth) => ({ way: "redis", urls: [steady[nth].pubsubUrl] }),
  adapter: (nth) => ({ way: "adapter", urls: [steady[nth].privateUrl] }),
  Server: (nth) => ({ way: "Server", urls: [steady[nth].privateUrl] }),
  restarts: () => ({ way: "adapter", urls: restarting.map((node) => node.privateUrl) }),
};
if (values.way && !WAYS[values.way]) throw new Error(`unknown way ${values.way}; use ${Object.keys(WAYS).join(", ")}`);

let [failureCount, restartCount, restart] = [0, 0, undefined];
for (let seed = Number(values.first); seed < Number(values.first) + Number(values.count); seed += 1) {
  const steps = generate(seed);
  const run = (name, settings, beforeStep) => runProgram(steps, workers, (nth) => ({ ...settings(nth), application: `${name}-${seed}` }), beforeStep);
  const expected = await run("redis", () => ({ way: "redis", urls: [redis.pubsubUrl] }));
  for (const name of values.way ? [values.way] : Object.keys(WAYS)) {
    const restartNode = () => (restart ??= restarting[restartCount++ % 3].restart().then(() => (restart = undefined)));
    const actual = await run(name, WAYS[name], name === "restarts" ? restartNode : undefined);
    const at = expected.findIndex((step, nth) => step.error || !isDeepStrictEqual(step, actual[nth]));
    if (at === -1) continue;
    failureCount += 1;
    console.log(`seed ${seed} differs at step ${at}: ${JSON.stringify(steps[at])}`);
    console.log(`  Redis: ${JSON.stringify(expected[at])}\n  ${name}: ${JSON.stringify(actual[at])}`);
  }
}
console.log(`${values.count} programs, ${restartCount} restarts of nodes: ${failureCount} failures`);
process.exit(failureCount === 0 ? 0 : 1);
