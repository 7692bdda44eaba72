// A command that changes shared state exits with 0 only if the change is confirmed.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { startNodes, waitForDeadPeers } from "./support.mjs";

const PASSWORD = "a-long-enough-password\n";
const UNAVAILABLE_EXIT_CODE = 69;

const run = (node, command) => node.run(command.split(" ").toSpliced(2, 0, "--json"), PASSWORD);

/** Creates something for each command to change, and returns the commands. */
async function prepareChanges(node) {
  const create = async (command) => {
    const { code, stdout, stderr } = await run(node, command);
    assert.equal(code, 0, stderr);
    return JSON.parse(stdout);
  };
  const commands = ["key create new --scope emit", "session create ann"];
  commands.push(`key revoke ${(await create("key create old --scope emit")).id}`);
  commands.push(`session revoke -- ${(await create("session create eve")).sessionID}`);
  for (const kind of ["user", "admin"]) {
    for (const name of ["kept", "removed"]) await create(`${kind} add ${name} --password-stdin`);
    commands.push(`${kind} add new --password-stdin`, `${kind} passwd kept --password-stdin`, `${kind} remove removed`);
  }
  return commands;
}

async function assertUnconfirmed(node, command, nodes) {
  const { code, stdout, stderr } = await run(node, command);
  assert.equal(code, UNAVAILABLE_EXIT_CODE, `${command}: ${stdout}${stderr}`);
  assert.match(stderr, /the change is not confirmed/);
  const result = JSON.parse(stdout);
  assert.deepEqual(result.cutOffFrom.toSorted(), nodes.toSorted(), command);
  return result;
}

check("every change fails at a node without a quorum, and reads succeed", async (defer) => {
  const [node, ...others] = await startNodes(defer, "");
  const commands = await prepareChanges(node);
  await Promise.all(others.map((it) => it.pause()));
  await waitForDeadPeers(node, 2);
  for (const command of commands) {
    const { key } = await assertUnconfirmed(node, command, ["node-1", "node-2"]);
    if (command.startsWith("key create")) assert.match(key, /^tk_/);
  }
  for (const kind of ["key", "session", "user", "admin"]) assert.equal((await run(node, `${kind} list`)).code, 0);
});

check("a change fails if a live peer does not acknowledge it, and not for a dead one", async (defer) => {
  const [node, , paused] = await startNodes(defer, "");
  const ids = [];
  for (const name of ["first", "second"]) ids.push(JSON.parse((await run(node, `key create ${name} --scope emit`)).stdout).id);
  await paused.pause();
  await assertUnconfirmed(node, `key revoke ${ids[0]}`, ["node-2"]);
  await waitForDeadPeers(node, 1);
  assert.equal((await run(node, `key revoke ${ids[1]}`)).code, 0);
});

check("a change fails in the store of a stopped member", async (defer) => {
  const [node, ...others] = await startNodes(defer, "");
  const { id } = JSON.parse((await run(node, "key create old --scope emit")).stdout);
  await node.stop();
  await assertUnconfirmed(node, `key revoke ${id}`, others.map(({ addresses }) => addresses.cluster));
  assert.equal((await run(node, "key list")).code, 0);
});

await runChecks();
