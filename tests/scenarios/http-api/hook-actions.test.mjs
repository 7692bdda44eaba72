// A hook's actions at a node that cannot store them: the client gets the result's `ack` only if they have taken effect.
// needs: namespaces, nodes=3
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { Node, startCluster } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { cutOff, waitForLossOfQuorum, waitUntil } from "./cluster.mjs";

const DISK_BYTES = 96 << 20;
const EMIT = { emit: { room: "chat:tea", event: "note", data: "hello" } };
const JOIN = { join: "chat:tea" };

/** Returns the settings of nodes whose hook performs the action that a client sends. */
async function createConfig(defer) {
  const toResult = ({ id, args }) => ({ id, ack: [{ ok: true }], do: args });
  const url = await serveJson(defer, (_, body) => [200, { results: JSON.parse(body).events.map(toResult) }]);
  return `
    channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true }
    hooks = [{ url = "${url}", events = ["perform"], secret = "the secret of a hook in a test" }]
    ${JWT_CONFIG}`;
}

const connectUsers = (node, ...users) => Promise.all(users.map((sub) => connectClient(node, hs256({ sub }))));

/** Returns `ok`, the code of the error, or `closed` if the connection ends first. */
function perform(socket, action) {
  return socket.emitWithAck("perform", action).then(({ ok, error }) => (ok ? "ok" : error.code), () => "closed");
}

/** Checks the actions before and after `startFault`. */
async function assertFailuresAreReported(node, startFault) {
  const [member, sender, joiner] = await connectUsers(node, "ann", "bob", "eve");
  assert.deepEqual([await perform(member, JOIN), await perform(member, EMIT)], ["ok", "ok"]);
  assert.deepEqual([await roomsOf(node, member), member.notes], [["chat:tea"], ["hello"]]);
  await startFault();
  const [emitted, joined] = await Promise.all([perform(sender, EMIT), perform(joiner, JOIN)]);
  assert.equal(emitted, "unavailable");
  assert.notEqual(joined, "ok");
}

check("full disk", async (defer) => {
  const node = new Node(defer, await createConfig(defer));
  const disk = join(node.home, "data");
  mkdirSync(disk);
  execFileSync("mount", ["-t", "tmpfs", "-o", `size=${DISK_BYTES},mode=700`, "tmpfs", disk]);
  defer(() => execFileSync("umount", ["--lazy", disk]));
  await (await node.start()).waitUntilReady();
  await assertFailuresAreReported(node, async () => {
    assert.throws(() => writeFileSync(join(disk, "filler"), Buffer.alloc(DISK_BYTES)), { code: "ENOSPC" });
    const padding = { room: "chat:padding", event: "note", data: "x".repeat(200_000) };
    await waitUntil("the node refuses events", async () => (await node.request("POST", "/api/v1/emit", padding)).status === 503);
  });
});

check("cut off", async (defer) => {
  const config = `cluster.require_quorum = true\n${await createConfig(defer)}`;
  const [node] = await startCluster(defer, 3, config, { hasFixedPorts: true });
  await assertFailuresAreReported(node, () => {
    cutOff(node);
    return waitForLossOfQuorum(node);
  });
});

check("cut off, and accepting events that it may lose", async (defer) => {
  const config = `cluster.grace_period = "1s"\ncluster.require_quorum = false\n${await createConfig(defer)}`;
  const [node] = await startCluster(defer, 3, config, { hasFixedPorts: true });
  cutOff(node);
  await waitUntil("the node accepts events", async () => (await node.api("POST", "/emit", EMIT.emit).catch(() => ({}))).kept === false);
  // A client cannot connect before the slots of its user and of the broadcasts are open.
  await waitUntil("the node owns all slots", async () => (await node.api("GET", "/cluster/slots")).figures.ownedSlots === 256);
  const [sender] = await connectUsers(node, "bob");
  assert.equal(await perform(sender, EMIT), "unavailable");
});

await runChecks({ deadlineMs: 120_000 });
