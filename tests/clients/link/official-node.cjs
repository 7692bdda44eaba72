// Starts nodes for the official suites, which create servers synchronously. The launcher is
// asynchronous, so it runs in a worker thread while the suite's thread blocks.
const { MessageChannel, receiveMessageOnPort, Worker } = require("node:worker_threads");

/** Longer than the launcher's timeout, whose error says more. */
const RESPONSE_TIMEOUT_MS = 40_000;

const { port1: port, port2: workerPort } = new MessageChannel();
const responseCount = new Int32Array(new SharedArrayBuffer(4));

// The nodes end with this thread. It needs none of the suite's loaders.
new Worker(require.resolve("./official-node-worker.mjs"), {
  execArgv: [],
  workerData: { port: workerPort, responseCount },
  transferList: [workerPort],
}).unref();

/** Returns the options that link a server to a new node. */
function startNode(config = "") {
  const count = Atomics.load(responseCount, 0);
  port.postMessage(config);
  Atomics.wait(responseCount, 0, count, RESPONSE_TIMEOUT_MS);
  const { options, error } = receiveMessageOnPort(port)?.message ?? {};
  if (!options) throw new Error("the node did not start", { cause: error });
  return options;
}

module.exports = { startNode };
