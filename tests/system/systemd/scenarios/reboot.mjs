// Clients get every event once and in order across a restart and a reboot.
import assert from "node:assert/strict";
import { CLIENT_SETTINGS, expectNotes, installNode, reconnect } from "../services.mjs";

const USERS = Array.from({ length: 100 }, (_, n) => `user${n}`);
const CLIENTS_PER_USER = 10;
/** QEMU's port forwarding drops larger bursts of connections. */
const CONCURRENCY = 4;

async function mapConcurrently(items, action) {
  const results = [];
  const entries = items.entries();
  const work = async () => {
    for (const [index, item] of entries) results[index] = await action(item);
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, work));
  return results;
}

export default async function (vm) {
  const node = await installNode(vm, CLIENT_SETTINGS);
  await vm.run("systemctl enable --now tidings");
  const sessions = await mapConcurrently(USERS, (user) => node.logIn(user));
  const clients = await mapConcurrently(Array(CLIENTS_PER_USER).fill(sessions).flat(), (auth) => node.connect(auth));
  const notes = [];
  const emitToAll = async (data) => {
    notes.push(data);
    await node.call("POST", "/emit/batch", USERS.map((user) => ({ room: `trades:${user}`, event: "note", data })));
  };
  for (const interrupt of [() => vm.run("systemctl restart tidings"), () => vm.reboot()]) {
    await emitToAll(`online ${notes.length}`);
    await interrupt();
    await node.waitUntilHealthy();
    await emitToAll(`offline ${notes.length}`);
    await mapConcurrently(clients, async (client) => assert.equal(await reconnect(client), true));
    for (const client of clients) await expectNotes(client, notes);
  }
  assert.equal(await vm.run("journalctl -u tidings | grep -c 'drained cleanly'"), "2");
  return `${clients.length} clients recovered twice`;
}
