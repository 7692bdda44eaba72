// Incidents of a change stream, staged with the `failCommand` fail point of a real MongoDB.
import { MongoClient } from "mongodb";
import { newHost } from "../../clients/lib/addresses.mjs";
import { check } from "../../clients/lib/check.mjs";
import { createTempDir, spawnChild, startNode } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { Recording } from "./recording.mjs";
import { assertDoctorFinds, waitFor } from "./support.mjs";

const UNAUTHORIZED = 13;
const CHANGE_STREAM_HISTORY_LOST = 286;

/** @param {(cleanup: () => void) => void} defer */
async function startReplicaSet(defer) {
  const host = newHost();
  const args = "--replSet test --oplogSize 64 --nounixsocket --setParameter enableTestCommands=1".split(" ");
  args.push("--bind_ip", host, "--port", "27117", "--dbpath", createTempDir("mongod-"));
  const child = spawnChild(findTool("mongod/bin/mongod"), args, { stdio: "ignore" });
  defer(() => child.kill("SIGKILL"));
  const uri = `mongodb://${host}:27117/app?directConnection=true`;
  const client = await MongoClient.connect(uri);
  const admin = client.db("admin");
  await admin.command({ replSetInitiate: { _id: "test", members: [{ _id: 0, host: `${host}:27117` }] } });
  await waitFor("MongoDB is the primary", async () => (await admin.command({ hello: 1 })).isWritablePrimary);
  /** @type {(mode: unknown, errorCode: number) => Promise<unknown>} */
  const failStreams = (mode, errorCode) =>
    admin.command({
      configureFailPoint: "failCommand",
      mode,
      data: { failCommands: ["aggregate", "getMore"], appName: "tidings", errorCode },
    });
  return { uri, orders: client.db().collection("orders"), failStreams };
}

check("a change stream falls behind, and misses changes before the first scrape", async (defer) => {
  const { uri, orders, failStreams } = await startReplicaSet(defer);
  const node = await startNode(defer, `
    auth.mode = "none"
    mongodb.uri = "${uri}"
    mongodb.streams = [{ name = "orders", collection = "orders", event = "order", room = "orders:{userId}" }]`);
  /** @param {string} name */
  const metric = (name) => node.metric(`mongodb_stream_${name}{stream="orders"}`);
  await waitFor("the stream is open", () => metric("reading"));
  await orders.insertOne({ userId: "ann" });
  await waitFor("the change is emitted", () => metric("emitted_total"));
  const recording = new Recording([node]);
  await recording.hold();
  await recording.assertFired();

  await failStreams("alwaysOn", UNAUTHORIZED);
  await waitFor("the stream is behind", async () => (await metric("lag_seconds")) > 60);
  await recording.hold();
  await recording.assertFired("ChangesLate", "MongoDegraded");
  await assertDoctorFinds(node, /warning +failures +the change stream orders is \d+ s behind/);

  await node.stop();
  await failStreams({ times: 1 }, CHANGE_STREAM_HISTORY_LOST);
  await node.start();
  await waitFor("changes are missed", () => metric("lost_total"));
  await waitFor("the stream resumes", async () => (await metric("reading")) && (await metric("lag_seconds")) < 60);
  const restarted = new Recording([node]);
  await restarted.hold();
  await restarted.assertFired("ChangesMissed");
  await assertDoctorFinds(node, /warning +failures +the change stream orders missed changes/);
});
