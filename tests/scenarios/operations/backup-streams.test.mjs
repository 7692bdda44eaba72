// `tidings backup -` and `tidings restore -`, which move a backup in and out of a container without a shell.
// needs: nodes=2
import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { Node, startNode } from "../../clients/lib/node.mjs";

for (const state of ["running", "stopped"]) {
  check(`the backup of a ${state} node passes through pipes`, async (defer) => {
    const source = await startNode(defer, "");
    const { sessionID } = await source.session("ada");
    if (state === "stopped") await source.stop();
    const command = source.spawn(["backup", "-"]);
    const [backup, [code]] = await Promise.all([buffer(command.stdout), once(command, "close")]);
    assert.equal(code, 0);

    const target = new Node(defer, "");
    for (const damaged of ["", backup.subarray(0, -1)]) {
      assert.equal((await target.run(["restore", "--check", "-"], damaged)).code, 1);
      assert.equal((await target.run(["restore", "-"], damaged)).code, 1);
      assert.deepEqual(readdirSync(join(target.home, "data")), []);
    }
    assert.match((await target.run(["restore", "--check", "-"], backup)).stdout, /is intact/);
    assert.match((await target.run(["restore", "-"], backup)).stdout, /^restored/);
    assert.deepEqual(readdirSync(join(target.home, "data")), ["store"]);
    assert.match((await target.run(["restore", "-"], backup)).stderr, /is not empty/);
    await (await target.start()).waitUntilReady();
    assert.equal((await target.api("GET", `/sessions/${sessionID}`)).userId, "ada");
  });
}

await runChecks();
