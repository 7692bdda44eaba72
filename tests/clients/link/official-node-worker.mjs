// The thread in which official-node.cjs starts nodes.
import { workerData } from "node:worker_threads";
import { API_KEY, atExit, Node } from "../lib/node.mjs";

const { port, responseCount } = workerData;
const env = { TIDINGS_NODE__SHARDS: "1", TIDINGS_LOG: "warn", TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: undefined };

port.on("message", async (config) => {
  try {
    const node = await new Node(atExit, config, { env, printsLog: true }).start();
    port.postMessage({ options: { tidings: node.privateUrl, key: API_KEY } });
  } catch (error) {
    port.postMessage({ error: error.stack });
  }
  Atomics.add(responseCount, 0, 1);
  Atomics.notify(responseCount, 0);
});
