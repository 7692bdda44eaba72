// The states of the called node. Each brings its own cluster into the state, and sends waves of calls.
// A wave that is prepared during a fault has users, sessions and rooms of which the called node has never heard.
import assert from "node:assert/strict";
import { once } from "node:events";
import { sleep } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { ROWS, RULES } from "./calls.mjs";
import {
  cutOff, eraseDisk, healthOf, isReady, openPort, TIMEOUT_MS, waitForLivePeers, waitForLossOfQuorum, waitUntil,
  waitUntilSettled,
} from "./cluster.mjs";
import { sendRequest } from "./request.mjs";

/** How long a node waits for a missing quorum: "Short outages" in docs/cluster.md. */
const QUORUM_WAIT_MS = 45_000;
/** `IDLE_TIMEOUT` of cluster/src/net/endpoint.rs. */
const LINK_IDLE_TIMEOUT_MS = 10_000;
/** A drain lasts until its last client is closed, at a random time within `drain.spread`. */
const DRAINED_CLIENT_COUNT = 30;
const SESSION_PADDING = "x".repeat(15_000);

async function callHealthyNode(calls) {
  await calls.requireService("in a healthy cluster");
}

async function callWithDeadPeer(calls, { called, home, third }) {
  await third.stop("SIGKILL");
  await waitForLivePeers([called, home], 1);
  await calls.requireService("with a quorum");
}

/** Restarts the node behind a cut, so that it is certain not to have reached its peers, and then lets it join. */
async function callJoiningNode(calls, { called, home, third }, { hasEmptyDisk = false, sessionCount = 0 } = {}) {
  // These prolong the copy of the shared state.
  for (let index = 0; index < sessionCount; index += 1) await home.session(`idle-${index}`, { padding: SESSION_PADDING });
  await calls.prepareStock(3);
  await called.stop(hasEmptyDisk ? "SIGKILL" : "SIGTERM");
  if (hasEmptyDisk) eraseDisk(called);
  const repair = cutOff(called);
  await waitForLivePeers([home, third], 1);
  await calls.prepareStock(5);
  await calls.makeChanges();
  await openPort(called);
  await (await calls.sendNext("before it has reached a peer", { rule: RULES.hasNotJoined })).judged;

  repair();
  const hasJoined = async () => (await isReady(called)) && (await called.metric("cluster_state_synchronized")) === 1;
  await calls.sendUntil("while it joins", "it is ready and has the shared state", hasJoined);
  await calls.requireService("afterwards");
}

async function callRestartingNode(calls, { called }, { rounds = 1 } = {}) {
  for (let round = 0; round < rounds; round += 1) {
    await calls.prepareStock(3);
    await called.stop();
    await calls.prepareStock(5);
    await calls.makeChanges();
    await openPort(called);
    await calls.sendUntil("while it starts", "it is ready", () => isReady(called));
    await calls.requireService("afterwards");
  }
}

/** A restarted node that sees no quorum becomes ready in the end. */
async function callNodeThatStartedAlone(calls, { called }) {
  const older = await calls.prepare();
  await called.stop("SIGKILL");
  const repair = cutOff(called);
  await openPort(called);
  const newer = await calls.prepare();
  await calls.makeChanges(older, newer);
  await waitUntil("the node gives up waiting", () => isReady(called), QUORUM_WAIT_MS + TIMEOUT_MS);
  const options = { rule: RULES.hasNoQuorum, mayLoseLiveEvents: true };
  await calls.ageConnections(older, newer);
  calls.send("about older clients", older, options);
  calls.send("about clients that came after its start", newer, options);
  await Promise.all([older.judged, newer.judged]);
  repair();
  await called.waitForPeers(2);
  await calls.requireService("afterwards");
}

async function callCutOffNode(calls, { called, home, third }, { outlastsGracePeriod = false } = {}) {
  const [first, older] = [await calls.prepare(), await calls.prepare()];
  const options = { mayLoseLiveEvents: outlastsGracePeriod };
  await calls.makeChanges(first);
  const repair = cutOff(called);
  calls.send("in the first seconds", first, options);
  await waitForLossOfQuorum(called);
  await waitForLivePeers([called], 0);
  await waitForLivePeers([home, third], 1);
  if (outlastsGracePeriod) {
    const acceptsEvents = async () => (await called.request("POST", "/api/v1/emit", { room: "chat:probe", event: "note" })).ok;
    await waitUntil("the node accepts events that are not kept", acceptsEvents);
  }
  const newer = await calls.prepare();
  await calls.makeChanges(older, newer);
  await calls.ageConnections(older, newer);
  calls.send("after it has noticed", older, { ...options, rule: RULES.hasNoQuorum });
  calls.send("about clients that came during the cut", newer, { rule: RULES.hasNoQuorum, mayLoseLiveEvents: true });
  await Promise.all([first, older, newer].map(({ judged }) => judged));

  await calls.prepareStock(3);
  await calls.makeChanges();
  repair();
  const hasQuorum = async () => !(await healthOf(called)).reasons?.includes("no_quorum");
  await calls.sendUntil("while it returns", "it has a quorum", hasQuorum, { mayLoseLiveEvents: true });
  await calls.requireService("afterwards");
}

/** The quorum returns before the client's node does. */
async function callPartlyReturnedNode(calls, { called, home, third }) {
  await calls.prepareStock(1);
  await calls.makeChanges();
  const repair = cutOff(called);
  await waitForLivePeers([called], 0);
  await waitForLivePeers([home, third], 1);
  await home.pause();
  repair();
  await waitForLivePeers([called], 1);
  const wave = await calls.sendNext("with one of its peers", { mayLoseLiveEvents: true });
  await wave.written;
  home.child.kill("SIGCONT");
  await wave.judged;
  await calls.requireService("afterwards");
}

/**
 * The clients' node is away for longer than its peers hold their frames. Its own grace period lasts, or it would
 * start empty logs, miss its clients' records there, and make them reconnect.
 */
async function callWithAbsentHome(calls, { called, home, third }) {
  const wave = await calls.prepare(ROWS.filter((row) => row.reachesAbsentNode));
  const witness = await connectClient(home, await home.session("witness"));
  await calls.makeChanges(wave);
  const repair = cutOff(home);
  await waitForLivePeers([called, third], 1);
  await waitForLivePeers([home], 0);
  const { promise: homeReturned, resolve } = Promise.withResolvers();
  await calls.send("while it is away", wave, { homeReturned }).answered;
  repair();
  // Volatile, because the loss of a live event would disconnect the witness.
  const marker = { user: "witness", event: "note", data: "back", volatile: true };
  await waitUntil("a later event arrives", () => called.api("POST", "/emit", marker).then(() => witness.notes.length > 0));
  resolve();
  await wave.judged;
}

/** Either node of two may be serving alone, unless it has stopped cleanly. */
async function callNodeOfTwo(calls, { called, home }) {
  const wave = await calls.prepare(ROWS.filter((row) => row.needsNoQuorum));
  await calls.makeChanges(wave);
  const repair = cutOff(home);
  await waitForLivePeers([called, home], 0);
  await calls.send("during a partition", wave, { rule: RULES.lacksOnlyPeer }).judged;
  repair();
  // Both nodes have owned every slot. Clients on a branch that is dropped must reconnect.
  await waitUntilSettled([called, home]);
  await calls.requireService("afterwards");

  const leave = () => called.api("POST", "/rooms/live:a/leave", { users: ["ann"] });
  await home.stop();
  await waitForLivePeers([called], 0);
  assert.deepEqual(await leave(), { sockets: 0 }, "after a clean stop");
  await called.restart();
  assert.deepEqual(await leave(), { sockets: 0 }, "after a clean stop and a restart");
}

async function callPausedNode(calls, { called, home, third }, { extraPauseMs = 0 } = {}) {
  const [during, older] = [await calls.prepare(), await calls.prepare()];
  await called.pause();
  await waitForLivePeers([home, third], 1);
  await sleep(extraPauseMs);
  const newer = await calls.prepare();
  await calls.makeChanges(during, older, newer);
  await calls.send("during the pause", during).written;
  called.child.kill("SIGCONT");
  calls.send("right after the pause", older);
  calls.send("about clients that came during the pause", newer, { mayLoseLiveEvents: true });
  await calls.verifyDeliveries();
  await calls.requireService("afterwards");
}

async function callDrainingNode(calls, { called }) {
  const auth = await called.session("drained");
  const clients = await Promise.all(Array.from({ length: DRAINED_CLIENT_COUNT }, () => connectClient(called, auth)));
  const countClients = () => clients.filter(({ connected }) => connected).length;
  // The node ends an idle emit stream when it stops accepting requests.
  let hasStoppedAccepting = false;
  const stream = sendRequest(called, "emitStream", {}, { heldUntil: new Promise(() => {}) });
  const streamEnd = stream.reply.then(() => (hasStoppedAccepting = true));
  await calls.prepareStock(6);
  await calls.makeChanges();
  const exit = once(called.child, "exit");
  called.child.kill("SIGTERM");
  await calls.sendNext("right after the signal");
  await waitUntil("the node drains", async () => (await healthOf(called)).status === "draining");
  await calls.sendNext("while it closes its clients");

  // The node stops accepting right after its last client. Only requests that have begun by then meet the hand-over.
  await calls.sendNext("while it hands over", { heldUntil: streamEnd, mayBeClosed: true });
  await waitUntil("most clients are closed", () => countClients() <= DRAINED_CLIENT_COUNT / 5);
  await calls.sendUntil("while it closes its last clients", "it stops accepting", () => hasStoppedAccepting, { mayBeClosed: true });
  assert.deepEqual(await exit, [0, null], called.log);
}

/** `run(calls, nodes, options)` sends the waves. `cluster` has the options of `startNodes`. */
export const STATES = [
  { name: "cut off", run: callCutOffNode },
  { name: "clients' node away", run: callWithAbsentHome, cluster: { gracePeriod: "0s", homeGracePeriod: "10m" } },
  { name: "one of two", run: callNodeOfTwo, cluster: { size: 2, requiresQuorum: false } },
  { name: "partly returned", run: callPartlyReturnedNode },
  { name: "empty disk", run: callJoiningNode, options: { hasEmptyDisk: true, sessionCount: 200 } },
  { name: "joining", run: callJoiningNode },
  { name: "draining", run: callDrainingNode },
  { name: "paused", run: callPausedNode },
  { name: "restarting", run: callRestartingNode },
  { name: "one dead peer", run: callWithDeadPeer },
  { name: "healthy", run: callHealthyNode },
];

const SHORT_GRACE = { gracePeriod: "1s", requiresQuorum: false };

export const LONG_STATES = [
  { name: "started alone", run: callNodeThatStartedAlone },
  { name: "restarting ten times", run: callRestartingNode, options: { rounds: 10 } },
  { name: "cut off beyond the grace period", run: callCutOffNode, cluster: SHORT_GRACE, options: { outlastsGracePeriod: true } },
  { name: "paused until its links are closed", run: callPausedNode, options: { extraPauseMs: 2 * LINK_IDLE_TIMEOUT_MS } },
  { name: "empty disk and a large shared state", run: callJoiningNode, options: { hasEmptyDisk: true, sessionCount: 3000 } },
];
