// Logouts of an application's sessions in MongoDB, and the findings of `tidings doctor`. The checks share one server.
// needs: nodes=2
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { startReplicaSet, waitFor } from "./replica-set.mjs";
import { check, collect, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline, tryLogin } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { atExit, Node, startCluster } from "../../clients/lib/node.mjs";
import { API_BACKENDS } from "../backend-libraries/backends.mjs";
import { configFor, logIn } from "./support.mjs";

/** @typedef {{ sessionID: string, userId: string }} Auth */

const INTERNAL_ERROR = 1;
const COOKIE_SECRET = "the secret with which express-session signs cookies";

const { uri, db, trades, fail } = await startReplicaSet(atExit);
const nodes = await startCluster(atExit, 2, `${configFor(uri)}auth.secrets = ["${COOKIE_SECRET}"]`);
const [node, peer] = nodes;

/** @type {Record<string, (auth: Auth) => Promise<Response>>} */
const LOGOUTS = {
  user: ({ userId }) => node.request("DELETE", `/api/v1/users/${userId}/sessions`),
  session: ({ sessionID }) => node.request("DELETE", `/api/v1/sessions/${sessionID}`),
  client: (auth) => fetch(`${node.url}/auth/logout`, { method: "POST", body: JSON.stringify(auth) }),
  cookie({ sessionID }) {
    const signature = createHmac("sha256", COOKIE_SECRET).update(sessionID).digest("base64").replace("=", "");
    const cookie = `connect.sid=${encodeURIComponent(`s:${sessionID}.${signature}`)}`;
    return fetch(`${node.url}/auth/logout`, { method: "POST", headers: { cookie } });
  },
};

/** @param {Response} response */
async function assertWarns(response) {
  assert.equal(response.status, 200);
  assert.match((await response.json()).warning, /MongoDB/);
}

/** @param {import("socket.io-client").Socket} socket */
async function assertConnected(socket) {
  assert.ok((await socket.timeout(20_000).emitWithAck("subscribe:news", {})).ok);
}

check("logouts that concern no session in MongoDB do not warn", async () => {
  assert.equal((await LOGOUTS.user(await node.session("ann"))).status, 204);
  const auth = await logIn(db, "ann");
  const socket = await connectClient(node, auth);
  assert.equal((await LOGOUTS.session(await node.session("ann"))).status, 204);
  assert.equal((await LOGOUTS.session({ ...auth, sessionID: "unknown" })).status, 404);
  assert.equal((await LOGOUTS.client({ ...auth, userId: "bob" })).status, 204);
  assert.equal((await node.request("DELETE", "/api/v1/users/ann/devices/phone")).status, 204);
  await assertConnected(socket);
});

for (const [kind, logOut] of Object.entries(LOGOUTS)) {
  check(`a ${kind} logout disconnects on all nodes, ends recovery and blocks no id`, async () => {
    const [auth, otherAuth] = [await logIn(db, kind), await logIn(db, kind === "user" ? "bob" : kind)];
    const sockets = await Promise.all(nodes.map((it) => connectClient(it, auth)));
    const disconnects = sockets.map((it) => collect(it, "disconnect"));
    const other = await connectClient(peer, otherAuth);
    const offline = [await connectClient(peer, auth), await connectClient(peer, otherAuth)];
    for (const socket of offline) {
      await subscribe(socket, "news");
      await takeOffline(peer, socket);
    }
    await assertWarns(await logOut(auth));
    await waitFor("the sockets are disconnected", () => sockets.every((it) => !it.connected));
    for (const [[reason]] of disconnects) assert.equal(reason, "io server disconnect");
    for (const socket of offline) assert.equal(await reconnect(peer, socket), "connected");
    assert.deepEqual(offline.map((it) => it.recovered), [false, true]);
    for (const socket of [other, offline[0], await connectClient(node, auth)]) await assertConnected(socket);
  });
}

check("logouts disconnect and warn while MongoDB fails", async () => {
  for (const logOut of [LOGOUTS.user, LOGOUTS.session, LOGOUTS.cookie]) {
    const auth = await logIn(db, "eve");
    const socket = await connectClient(peer, auth);
    await fail("alwaysOn", { failCommands: ["find"], errorCode: INTERNAL_ERROR });
    await assertWarns(await logOut(auth).finally(() => fail("off", {})));
    await waitFor("the socket is disconnected", () => !socket.connected);
  }
});

check("a client's logout uses the node's copy of the session while MongoDB fails", async () => {
  const [auth, own] = [await logIn(db, "eve"), await node.session("eve")];
  const sockets = await Promise.all(nodes.map((it) => connectClient(it, auth)));
  await fail("alwaysOn", { failCommands: ["find"], errorCode: INTERNAL_ERROR });
  try {
    assert.equal((await LOGOUTS.client(own)).status, 204);
    await LOGOUTS.client({ ...auth, userId: "bob" });
    for (const socket of sockets) await assertConnected(socket);
    await assertWarns(await LOGOUTS.client(auth));
    await waitFor("the sockets are disconnected", () => sockets.every((it) => !it.connected));
  } finally {
    await fail("off", {});
  }
});

check("a backdated expiry is a logout", async () => {
  const auth = await logIn(db, "ann");
  const socket = await connectClient(node, auth);
  const disconnects = collect(socket, "disconnect");
  const expires = new Date(Date.now() - 60_000);
  await db.collection("sessions").updateOne({ _id: auth.sessionID }, { $set: { expires } });
  await waitFor("the socket is disconnected", () => !socket.connected);
  assert.equal(disconnects[0][0], "io server disconnect");
});

check("Api returns the warning", async () => {
  const { sessionID, userId } = await logIn(db, "ann");
  for (const backend of API_BACKENDS) {
    const api = backend.api(node.privateUrl);
    assert.match((await api.deleteSession(sessionID)).warning, /MongoDB/);
    assert.match((await api.logOutUser(userId)).warning, /MongoDB/);
  }
});

check("the manual's ban ends only that user's sessions", async () => {
  const [banned, other] = [await logIn(db, "mallory"), await logIn(db, "ann")];
  const socket = await connectClient(peer, banned);
  const source = `export default (db, api) => ${docExample("mongodb.md", "ban")}`;
  const example = await import(`data:text/javascript,${encodeURIComponent(source)}`);
  await example.default(db, API_BACKENDS[0].api(node.privateUrl))("mallory");
  await waitFor("the socket is disconnected", () => !socket.connected);
  await waitFor("the session is rejected", async () => (await reconnect(peer, socket.close())) === "invalid_session");
  assert.equal(await tryLogin(peer, other), "ann");
});

check("commands print the warning, also for a stopped node", async () => {
  const { sessionID } = await logIn(db, "ann");
  await node.run(["user", "add", "ann", "--password-stdin"], "a long password\n");
  await peer.stop();
  for (const [target, ...args] of [
    [node, "session", "revoke", sessionID],
    [peer, "session", "revoke", sessionID],
    [node, "user", "remove", "ann"],
  ]) {
    const { code, stdout, stderr } = await target.run(args);
    // The stopped node cannot pass the change on.
    assert.deepEqual([code, stderr === ""], target === peer ? [69, false] : [0, true], stderr);
    assert.match(stdout, /^warning: .*MongoDB/m);
  }
});

/** @param {string} config */
const runDoctor = async (config) => (await new Node(atExit, config).run(["doctor"])).stdout.replaceAll(/\s+/g, " ");

check("doctor names the cause of a failed connection, and the remedy", async () => {
  const withoutCa = uri.replace(/&tlsCAFile=.*/, "");
  const cases = [
    [withoutCa, /UnknownIssuer.*tlsCAFile=/],
    [`${withoutCa}&serverSelectionTimeoutMS=30000`, /UnknownIssuer.*tlsCAFile=/],
    [uri.replace(/&tls=.*/, ""), /set tls=true/],
    [uri.replace("replicaSet=test", "replicaSet=tset"), /replica set tset.*set replicaSet/],
  ];
  await Promise.all(cases.map(async ([wrong, advice]) => assert.match(await runDoctor(configFor(wrong, "8s")), advice)));
});

check("doctor finds misspelt names", async () => {
  await logIn(db, "ann");
  await db.collection("sessions").insertOne({ _id: "visitor", session: "{}" });
  await trades.insertOne({ owner: { id: "ann" }, status: "failed" });
  const config = `${configFor(uri)}
    [[mongodb.streams]]
    name = "s"
    collection = "trades"
    room = "of:{owner.id}"
    events = [{ name = "failed", filter = ["status=failed"] }]`;
  assert.doesNotMatch(await runDoctor(config), /(warning|problem) mongodb/);
  for (const [right, wrong, finding] of [
    ["passport.user", "userId", /user id at userId.*set session.user_field = "passport.user"/],
    ["passport.user", "passport", /cannot parse the sessions.*set session.user_field = "passport.user"/],
    ['"trades"', '"trade"', /cannot find the collection app.trade /],
    [/$/, '\n[channels.orders]\nrooms = ["orders"]\nsnapshot.collection = "order"', /collection app.order .*channels.orders/],
    ["owner.id", "owner.ID", /has the field owner.ID.*the room of the stream s/],
    ["status=", "state=", /has the field state.*the stream s/],
  ]) {
    assert.match(await runDoctor(config.replace(right, wrong)), finding);
  }
});

await runChecks({ isSerial: true });
