// Runs many seeds at once on one node. They share its restart, reload and linked server.
import assert from "node:assert/strict";
import fs from "node:fs";
import { Node } from "../../clients/lib/node.mjs";
import { formatSettings, NODE_CONFIG } from "./config.mjs";
import { Scenario } from "./scenario.mjs";
import { createServer, waitForLink } from "./server.mjs";

/** Returns the seeds that failed. */
export async function runBatch(seeds, { program, logs }) {
  const cleanups = [];
  const defer = (cleanup) => cleanups.push(cleanup);
  const scenarios = seeds.map((seed) => new Scenario(seed));
  const runAll = (action) => Promise.all(scenarios.map(action));
  const formatConfig = (version) => NODE_CONFIG + scenarios.map((it) => formatSettings(it, it[version])).join("");
  try {
    await runAll((it) => it.hook.start(defer));
    const node = Object.assign(new Node(defer, "", { hasFixedPorts: true }), { program });
    const save = (config) => fs.writeFileSync(`${node.home}/tidings.toml`, config);
    for (const scenario of scenarios) {
      await scenario.drawSettings(async (settings) => {
        save(NODE_CONFIG + formatSettings(scenario, settings));
        return (await node.run(["check"])).code === 0;
      });
    }
    save(formatConfig("before"));
    await (await node.start()).waitUntilReady();
    const server = await createServer(node, scenarios.filter((it) => it.generator.isLinked).map((it) => it.namespace));
    await waitForLink(server);
    await runAll((it) => it.runAfterStart(node, server));
    await runAll((it) => it.prepareForStop());
    await node.stop();
    for (const command of scenarios.flatMap((it) => it.offlineCommands)) await runCommand(node, ...command);
    await Promise.all([waitForLink(server), node.start()]);
    await node.waitUntilReady();
    await runAll((it) => it.runAfterRestart());
    save(formatConfig("edited"));
    const reloadOutput = await runCommand(node, "reload");
    await runAll((it) => it.runAfterReload(reloadOutput));
    const failed = scenarios.filter(({ failures }) => failures.length > 0);
    for (const scenario of failed) report(scenario, logs);
    return failed.map(({ seed }) => seed);
  } finally {
    for (const cleanup of cleanups.toReversed()) cleanup();
  }
}

async function runCommand(node, command, ...args) {
  const { code, stdout, stderr } = await node.run([command, ...args]);
  assert.equal(code, 0, `tidings ${command} failed: ${stdout}${stderr}${node.log}`);
  return stdout + stderr;
}

function report(scenario, logs) {
  const { seed, failures, before, edited, trace, node } = scenario;
  for (const failure of failures) console.log(`seed ${seed}: ${failure}`);
  const settings = [formatSettings(scenario, before), "# Edited for the reload", formatSettings(scenario, edited)];
  fs.mkdirSync(logs, { recursive: true });
  fs.writeFileSync(`${logs}/${seed}.txt`, [...settings, ...trace, ...failures, ""].join("\n"));
  fs.writeFileSync(`${logs}/${seed}.log`, node.log);
}
