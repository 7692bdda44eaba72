// Reads each stream of `bench/run streams` with a client of its own. Arguments: the application's folder, the node's
// URL, and the number of streams. It prints a line once all have subscribed, and a report once all have ended.
import { createRequire } from "node:module";
import { createHistogram } from "node:perf_hooks";

const { connect } = createRequire(`${process.argv[2]}/`)("@tidings/client");
const latencyMs = createHistogram();
const report = { tokens: 0, bytes: 0, outcomes: {} };

/** @param {ReadableStream<string>} stream */
async function read(stream) {
  for await (const token of stream) {
    report.tokens++;
    latencyMs.record((Date.now() - parseInt(token, 16)) % 0x10000 || 1);
  }
}

const [sockets, reads] = [[], []];
for (let index = 0; index < Number(process.argv[4]); index++) {
  const client = connect(process.argv[3], { auth: { userId: `user-${index}` }, transports: ["websocket"] });
  const ended = read(client.readStream("answer", { id: String(index).padStart(36, "0") })).then(() => "finished", ({ code }) => code);
  reads.push(ended.then((outcome) => (report.outcomes[outcome] = (report.outcomes[outcome] ?? 0) + 1)));
  const live = new Promise((resolve) => client.onStatus((status) => status === "live" && resolve()));
  // Socket.IO does not expose the TCP socket, which counts the bytes with all framing.
  sockets.push(live.then(() => client.socket.io.engine.transport.ws._socket));
  if (index % 50 === 49) await Promise.all(sockets);
}
const connected = await Promise.all(sockets);
const countBytes = () => connected.reduce((sum, it) => sum + it.bytesRead, 0);
const bytesBefore = countBytes();
console.log("ready");
await Promise.all(reads);
report.bytes = countBytes() - bytesBefore;
console.log(JSON.stringify({ ...report, p50_ms: latencyMs.percentile(50), p99_ms: latencyMs.percentile(99) }));
