// Runs many seeds at once on one node, which has the default timeouts and limits per client.
import fs from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { atExit, Node } from "../../clients/lib/node.mjs";
import { JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { generatePlan, MAX_ENTRIES } from "./generate.mjs";
import { NODE_HOST } from "./network.mjs";
import { Scenario } from "./scenario.mjs";

/** Spreads the work of starting the phones and of storing their backlogs. */
const START_INTERVAL_MS = 300;

const formatChannel = ([name, maxEntries]) => `
[channels.${name}]
rooms = ["${name}:{id}"]
open = true
class = "recoverable"
history = true
window = "1h"
max_entries = ${maxEntries}
`;
const CONFIG = `recovery.memory = "256MiB"\n${JWT_CONFIG}${Object.entries(MAX_ENTRIES).map(formatChannel).join("")}`;
const ENVIRONMENT = { TIDINGS_LISTEN__PUBLIC: `${NODE_HOST}:0`, TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: undefined };

/** Returns the seeds that failed. */
export async function runBatch(seeds, network, { program, packages, logs }) {
  const node = Object.assign(new Node(atExit, CONFIG, { env: ENVIRONMENT }), { program });
  await (await node.start()).waitUntilReady();
  const runSeed = async (seed, index) => {
    await delay(index * START_INTERVAL_MS);
    const scenario = new Scenario(generatePlan(seed), node, packages);
    await scenario.run(network);
    report(scenario, logs);
    return scenario.model.failures.size > 0 ? [seed] : [];
  };
  const failedSeeds = (await Promise.all(seeds.map(runSeed))).flat();
  node.child.kill("SIGKILL");
  return failedSeeds;
}

function report({ plan, model, downloadedBytes, elapsedSeconds, trace, node }, logs) {
  const { seed, client, transports = ["sse"], story, link } = plan;
  const kB = (bytes) => `${Math.round(bytes / 1000)} kB`;
  console.log(
    `seed ${seed}: ${client} (${transports}), ${story}, ${link.kbit} kbit/s: ${model.received.size} of ${model.emittedCount} events` +
      ` in ${Math.round(elapsedSeconds)} s, ${kB(downloadedBytes)} for ${kB(model.usefulBytes)}`,
  );
  if (model.failures.size === 0) return;
  for (const failure of model.failures) console.log(`  FAILED: ${failure}`);
  fs.mkdirSync(logs, { recursive: true });
  fs.writeFileSync(`${logs}/${seed}.txt`, [JSON.stringify(plan), ...trace, ...model.failures, ""].join("\n"));
  fs.writeFileSync(`${logs}/${seed}.log`, node.log);
}
