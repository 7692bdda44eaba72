// Sessions and `tidings migrate` with paused members of a replica set, and behind mongos.
// needs: long, nodes=3
import assert from "node:assert/strict";
import { MongoClient } from "mongodb";
import { startReplicaSet, waitFor } from "./replica-set.mjs";
import { newHost } from "../../clients/lib/addresses.mjs";
import { check, collect, latencyLimit, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { atExit, createTempDir, Node, spawnChild, startCluster, startNode } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { configFor, logIn, waitForLogoutMethod } from "./support.mjs";

const SESSION_LIFETIME_MS = 4000;
/** Below the ten seconds after which a primary without a majority steps down. */
const PAUSE_MS = 6000;

const { uri, db, members, findPrimary, fail } = await startReplicaSet(atExit, 3);

/** @type {(children: import("node:child_process").ChildProcess[], work: () => Promise<unknown>) => Promise<void>} */
async function whilePaused(children, work) {
  for (const child of children) child.kill("SIGSTOP");
  await work().finally(() => children.forEach((child) => child.kill("SIGCONT")));
}

async function findSecondaries() {
  const primary = await findPrimary();
  return members.filter((it) => it !== primary);
}

/** @type {(auth: { sessionID: string }, lifetimeMs?: number) => Promise<unknown>} */
function touch({ sessionID }, lifetimeMs = SESSION_LIFETIME_MS) {
  const change = { $set: { expires: new Date(Date.now() + lifetimeMs) } };
  return db.collection("sessions").updateOne({ _id: sessionID }, change, { writeConcern: { w: 1 } });
}

check("migrate waits for paused secondaries", async (defer) => {
  const secondaries = await findSecondaries();
  const pause = whilePaused(secondaries, () => sleep(PAUSE_MS));
  const { code, stderr } = await new Node(defer, `mongodb.uri = "${uri}"`).run(["migrate"]);
  await pause;
  assert.equal(code, 0, stderr);
});

check("a rolling session outlasts paused secondaries, and then expires", async (defer) => {
  const node = await startNode(defer, configFor(uri));
  await waitForLogoutMethod(node, "changeStream");
  const auth = await logIn(db, "ann");
  const socket = await connectClient(node, auth);
  const disconnects = collect(socket, "disconnect");
  const keepTouching = async () => {
    for (const end = Date.now() + PAUSE_MS; Date.now() < end; await sleep(500)) await touch(auth);
  };
  // The session is half over when the pause begins, so it ends before the node notices the lag.
  await touch(auth);
  await sleep(SESSION_LIFETIME_MS / 2);
  await whilePaused(await findSecondaries(), keepTouching);
  await keepTouching();
  assert.deepEqual(disconnects, []);
  await waitFor("the session expires", () => !socket.connected);
  assert.equal(disconnects[0][0], "io server disconnect");
});

check("a client reconnects if its session's expiry cannot be checked", async (defer) => {
  const node = await startNode(defer, configFor(uri, "2s"));
  await waitForLogoutMethod(node, "changeStream");
  const auth = await logIn(db, "ann");
  await touch(auth);
  const socket = await connectClient(node, auth, { reconnection: true });
  await fail("alwaysOn", { failCommands: ["find", "getMore", "aggregate"], closeConnection: true });
  await waitForLogoutMethod(node, "nothing");
  await touch(auth, 3_600_000);
  await waitFor("the connection closes", () => !socket.connected).finally(() => fail("off", {}));
  assert.ok(socket.active, "the client has given up");
  await waitFor("the client is back", () => socket.connected);
});

check("session logouts succeed while a node is paused, and name it", async (defer) => {
  const [node, , paused] = await startCluster(defer, 3, configFor(uri));
  const auths = [await logIn(db, "ann"), await logIn(db, "bob")];
  const sockets = await Promise.all(auths.flatMap((auth) => [node, paused].map((it) => connectClient(it, auth))));
  await whilePaused([paused.child], async () => {
    const [byClient, byApi] = await Promise.all([
      fetch(`${node.url}/auth/logout`, { method: "POST", body: JSON.stringify(auths[0]) }),
      node.api("DELETE", `/sessions/${auths[1].sessionID}`),
    ]);
    assert.deepEqual([byClient.status, byApi.unreachable], [200, ["node-2"]]);
  });
  await waitFor("the sockets are disconnected", () => sockets.every((it) => !it.connected));
});

check("sessions are polled behind mongos", async (defer) => {
  /** @type {(program: string, args: string[]) => Promise<{ address: string, client: MongoClient }>} */
  const start = async (program, args) => {
    const host = newHost();
    const listen = ["--bind_ip", host, "--port", "27117", "--nounixsocket"];
    const child = spawnChild(findTool(`mongod/bin/${program}`), [...listen, ...args], { stdio: "ignore" });
    defer(() => child.kill("SIGKILL"));
    const address = `${host}:27117`;
    return { address, client: await MongoClient.connect(`mongodb://${address}/admin?directConnection=true`) };
  };
  const shard = await start("mongod", ["--configsvr", "--replSet", "config", "--dbpath", createTempDir("mongod-")]);
  const replSetInitiate = { _id: "config", configsvr: true, members: [{ _id: 0, host: shard.address }] };
  await shard.client.db().command({ replSetInitiate });
  const { address, client } = await start("mongos", ["--configdb", `config/${shard.address}`]);
  await client.db().command({ transitionFromDedicatedConfigServer: 1 });

  const auth = await logIn(client.db("app"), "ann");
  const node = await startNode(defer, configFor(`mongodb://${address}/app`));
  await waitForLogoutMethod(node, "recheck");
  const { stdout } = await node.run(["doctor"]);
  assert.match(stdout, /sharded, so sessions are polled/);
  assert.doesNotMatch(stdout, /(warning|problem) +mongodb/);
  const socket = await connectClient(node, auth);
  await client.db("app").collection("sessions").deleteOne({ _id: auth.sessionID });
  await until("the socket is disconnected", () => !socket.connected, latencyLimit(2000));
});

await runChecks({ isSerial: true, deadlineMs: 120_000 });
