// A cluster of TIDINGS_PREVIOUS, the oldest build of 0.1, is upgraded with all its nodes stopped.
// needs: long, previous=8fba9f1b, nodes=3
import assert from "node:assert/strict";
import { join } from "node:path";
import { io } from "socket.io-client";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { range } from "../../clients/lib/member.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { SETTLE_MS, waitUntilReplicated } from "../../clients/lib/replication.mjs";

/** @typedef {{ userId: string, sessionID: string }} Login */

const SETTINGS = `
  auth.mode = "session"
  recovery.window = "1h"
  drain.spread = "100ms"
  channels.trades = { rooms = ["trades:{user}"], class = "recoverable" }`;
const PASSWORD = "a password from before the upgrade";
const USER_COUNT = 12;
const NOTE_COUNT = 6;

/** Forms a cluster of three, with only the settings and routes that 0.1 has. @returns {Promise<Node[]>} */
async function startOldNodes(defer) {
  const env = { TIDINGS_LISTEN__REDIS: undefined, TIDINGS_LISTEN__PUBSUB: undefined, TIDINGS_CLUSTER__SIZE: "3" };
  const nodes = range(3).map(() => new Node(defer, SETTINGS, { env, hasFixedPorts: true }));
  const keyFile = join(nodes[0].home, "cluster.key");
  for (const node of nodes) node.program = process.env.TIDINGS_PREVIOUS;
  await run(nodes[0], ["cluster", "key", keyFile]);
  await Promise.all(nodes.map(async (node, index) => {
    node.joinCluster(index, nodes);
    node.env.TIDINGS_CLUSTER__KEY = keyFile;
    await node.start();
    await until("the old node is ready", async () => (await fetch(`${node.url}/health`)).ok, SETTLE_MS);
  }));
  await waitUntilReplicated(nodes);
  return nodes;
}

/** Connects with a login, and with the position of an earlier socket if there is one. */
function connect(defer, node, auth, earlier = {}) {
  const { _pid, _lastOffset } = earlier;
  const socket = io(node.url, { auth, transports: ["websocket"], forceNew: true, reconnection: false });
  const notes = [];
  defer(() => socket.close());
  return Object.assign(socket, { _pid, _lastOffset, notes }).on("note", (data) => notes.push(data));
}

/** Runs a command that must succeed, and returns its output. @param {Node} node @param {string[]} args */
async function run(node, args, input) {
  const { code, stdout, stderr } = await node.run(args, input);
  assert.equal(code, 0, stderr);
  return stdout;
}

/** Creates a user and a key, which in 0.1 only this node has. Returns the key. @param {Node} node */
async function createAccounts(node, name) {
  await run(node, ["user", "add", name, "--password-stdin"], PASSWORD);
  return /tk_[\w-]+/.exec(await run(node, ["key", "create", name, "--scope", "read"]))[0];
}

/** @param {Node} node */
async function expectAccounts(node, username, key) {
  const headers = { authorization: `Bearer ${key}` };
  await until(`the key of ${username} works`, async () => (await fetch(`${node.privateUrl}/api/v1/rooms`, { headers })).ok, SETTLE_MS, 500);
  const body = JSON.stringify({ username, password: PASSWORD });
  const login = await fetch(`${node.url}/auth/login`, { method: "POST", headers: { "content-type": "application/json" }, body });
  assert.equal(login.status, 200, `${username} logs in`);
}

/** Emits a note to a user's room, and requires two copies. @param {Node} node @param {Login} login */
async function emitNote(node, { userId }, data) {
  const { kept, copies } = await node.emit(`trades:${userId}`, data);
  assert.deepEqual({ kept, copies }, { kept: true, copies: 2 });
}

/** Starts a client that receives the first `seen` notes, and misses the others. @param {Node[]} nodes */
async function startClient(defer, nodes, index) {
  const [node, other] = [index, index + 1].map((it) => nodes[it % nodes.length]);
  const login = await node.session(`user-${index}`);
  const socket = connect(defer, node, login);
  await once(socket, "connect");
  assert.equal((await socket.emitWithAck("subscribe:trades")).ok, true);
  // Every other client stays connected until its node stops.
  const seen = index % 2 === 0 ? NOTE_COUNT : 2;
  for (const data of range(seen)) await emitNote(other, login, data);
  await until("the notes arrive", () => socket.notes.length === seen);
  if (seen < NOTE_COUNT) socket.io.engine.close();
  for (const data of range(NOTE_COUNT).slice(seen)) await emitNote(other, login, data);
  return { login, socket };
}

check("sessions, accounts, history and the clients' positions survive", async (defer) => {
  const nodes = await startOldNodes(defer);
  const keys = await Promise.all(nodes.map((node, index) => createAccounts(node, `account-${index}`)));
  const clients = await Promise.all(range(USER_COUNT).map((index) => startClient(defer, nodes, index)));
  const ended = await nodes[0].session("gone");
  await nodes[1].api("DELETE", `/sessions/${ended.sessionID}`);

  await Promise.all(nodes.map((node) => node.stop()));
  await Promise.all(nodes.map((node) => Object.assign(node, { program: undefined }).start()));
  for (const node of nodes) await node.waitUntilReady();
  await waitUntilReplicated(nodes);

  for (const node of nodes) {
    for (const [index, key] of keys.entries()) await expectAccounts(node, `account-${index}`, key);
    const [refusal] = await once(connect(defer, node, ended), "connect_error");
    assert.equal(refusal.data.code, "invalid_session");
    for (const { login } of clients) {
      assert.equal((await node.api("GET", `/sessions/${login.sessionID}`)).userId, login.userId);
      const { events } = await node.api("GET", `/rooms/trades:${login.userId}/history`);
      assert.deepEqual(events.map(({ args }) => args[0]), range(NOTE_COUNT), `the history of ${login.userId}`);
    }
  }
  for (const [index, { login, socket: before }] of clients.entries()) {
    await emitNote(nodes[0], login, NOTE_COUNT);
    const socket = connect(defer, nodes[(index + 2) % nodes.length], login, before);
    await once(socket, "connect");
    assert.equal(socket.recovered, true, `${login.userId} recovers`);
    await emitNote(nodes[1], login, NOTE_COUNT + 1);
    await until("the last note arrives", () => socket.notes.includes(NOTE_COUNT + 1));
    assert.deepEqual([...before.notes, ...socket.notes], range(NOTE_COUNT + 2), `the notes of ${login.userId}`);
  }
});

await runChecks({ deadlineMs: 300_000 });
