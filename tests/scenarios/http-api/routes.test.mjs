// Every route in every state: a response is true, is an error, or lists the nodes that it lacks.
// Each state keeps a core busy. With less, a failover is so slow that nodes make their clients reconnect.
// needs: namespaces, cores=2, nodes=8
import assert from "node:assert/strict";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { Calls } from "./calls.mjs";
import { startNodes } from "./cluster.mjs";
import { ROUTES } from "./request.mjs";
import { LONG_STATES, STATES } from "./states.mjs";
import { CLIENT_ROWS, OPERATOR_ROWS, UNCALLED_ROWS } from "./table.mjs";

const STATE_TIMEOUT_MS = 300_000;

check("every route has one entry in the table", () => {
  const entries = [CLIENT_ROWS, OPERATOR_ROWS, UNCALLED_ROWS].flatMap(Object.keys);
  assert.deepEqual(entries.sort(), [...ROUTES.keys()].sort());
});

for (const { name, run, cluster, options } of process.argv.includes("--slow") ? LONG_STATES : STATES) {
  check(name, async (defer) => {
    const nodes = await startNodes(defer, cluster);
    const calls = new Calls(nodes);
    const errors = [];
    // A state that ends early still reports its false responses.
    await run(calls, nodes, options).then(() => calls.verifyDeliveries()).catch((error) => errors.push(error.stack));
    for (const line of calls.summarize()) console.log(`        ${name}, ${line}`);
    const problems = [...calls.listFailures(), ...errors];
    assert.ok(problems.length === 0, `\n${problems.join("\n")}`);
  });
}

await runChecks({ deadlineMs: STATE_TIMEOUT_MS });
