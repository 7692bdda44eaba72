// Two processes each of Flask-SocketIO and python-socketio, on one node and on two of three, across a node's restart.
// needs: nodes=3
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { io as connect } from "socket.io-client";
import { newHost, PORTS, untilListening } from "../../clients/lib/addresses.mjs";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, BACKPLANE, spawnChild, startCluster } from "../../clients/lib/node.mjs";

const [python, script] = ["../../../.tools/venv/bin/python", "server.py"].map((path) => fileURLToPath(new URL(path, import.meta.url)));

async function startServerWithClient(cleanup, framework, node) {
  const host = newHost();
  spawnChild(python, [script, framework, node.pubsubUrl, host, PORTS.public], { stdio: ["ignore", "ignore", "inherit"] });
  await untilListening(host, PORTS.public);
  const client = connect(`http://${host}:${PORTS.public}`, { transports: ["websocket"], reconnection: false });
  cleanup(() => client.close());
  return { client, said: collect(client, "said") };
}

for (const size of [1, 3]) {
  check(`${size} nodes`, async (cleanup) => {
    const nodes = await startCluster(atExit, size, "", BACKPLANE);
    const startPair = (framework) => Promise.all([nodes[0], nodes.at(-1)].map((node) => startServerWithClient(cleanup, framework, node)));
    const pairs = await Promise.all(["flask", "asyncio"].map(startPair));
    const subscriptions = async () => (await Promise.all(nodes.map((node) => node.metric("pubsub_subscriptions")))).reduce((a, b) => a + b);
    for (const isRestarted of [false, true]) {
      if (isRestarted) await nodes[0].restart();
      await until("all servers have subscribed", async () => (await subscriptions()) === 4, 40_000);
      for (const pair of pairs) {
        for (const [nth, data] of ["text", Buffer.from([0, 255])].entries()) {
          pair[nth].client.emit("say", data);
          await until("both clients have the event", () => pair.every(({ said }) => said.length > 0));
          for (const { said } of pair) assert.deepEqual(said.splice(0), [[data]]);
        }
      }
    }
  });
}

await runChecks();
