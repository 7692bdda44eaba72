// Linked servers and a node that has just been added.
// needs: nodes=2
import assert from "node:assert/strict";
import { once as nextEvent } from "node:events";
import msgpack from "notepack.io";
import WebSocket from "ws";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, tryLogin } from "../../clients/lib/clients.mjs";
import { API_KEY, startCluster } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { TIMEOUT_MS } from "./support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const { Server } = await installed();

async function linkServer(defer, node) {
  const server = new Server(0, { tidings: node.privateUrl });
  defer(() => server.close());
  await once(server.engine, "linked", TIMEOUT_MS);
  await until("the server accepts clients", async () => !(await tryLogin(node, {}))?.startsWith("!"), TIMEOUT_MS);
}

check("a server that links to a joining node learns its public port", async (defer) => {
  const [, node] = await startCluster(defer, 2, "");
  const address = (node.env.TIDINGS_LISTEN__PRIVATE = node.addresses.private);
  await node.stop("SIGKILL");
  const readFirstBatch = () => {
    const link = new WebSocket(`ws://${address}/api/v1/link`, { headers: { authorization: `Bearer ${API_KEY}` } });
    defer(() => link.terminate());
    return nextEvent(link, "message").catch(() => null);
  };
  const [[batch]] = await Promise.all([until("the node sends hello", readFirstBatch, TIMEOUT_MS), node.start()]);
  assert.equal(String(msgpack.decode(batch)[0].hello.public.port), new URL(node.url).port);
});

check("a rebalance waits until the new node has a linked server", async (defer) => {
  const [old, added] = await startCluster(defer, 2, "");
  await linkServer(defer, old);
  const sockets = await Promise.all(Array.from({ length: 10 }, () => connectClient(old, {})));
  const moves = [];
  for (const socket of sockets) socket.once("disconnect", () => setImmediate(() => moves.push(reconnect(added, socket))));

  const command = old.spawn(["cluster", "rebalance"]);
  let progress = "";
  command.stderr.on("data", (chunk) => (progress += chunk));
  await until("the command names the node", () => progress.includes("node-1 no_linked_server"), TIMEOUT_MS);
  assert.equal(moves.length, 0);

  await linkServer(defer, added);
  await until("the command ends", () => command.exitCode !== null, TIMEOUT_MS);
  assert.equal(command.exitCode, 0, progress);
  assert.deepEqual(await Promise.all(moves), Array(5).fill("connected"));
});

await runChecks();
