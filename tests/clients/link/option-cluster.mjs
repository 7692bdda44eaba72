// Checks that a connection's options hold for requests that reach a node without a linked server.
//   node link/option-cluster.mjs PRIVATE_URL PUBLIC_URL OTHER_PUBLIC_URL
import assert from "node:assert/strict";
import { until } from "../lib/check.mjs";
import { installed } from "./installed.mjs";
import { Endpoint, runChecks, startApplication, WAIT_TIMEOUT_MS } from "./option-kit.mjs";

const [privateUrl, publicUrl, otherUrl] = process.argv.slice(2);
const { Server } = await installed();
const start = (options) => startApplication(Server, { privateUrl, publicUrl }, options);
const other = new Endpoint(otherUrl, "/socket.io");

await runChecks({
  async "a large POST"() {
    const { io, direct } = await start({ maxHttpBufferSize: 1e8 });
    io.on("connection", (socket) => socket.on("length", (text, ack) => ack(text.length)));
    const sid = await direct.openPolling();
    // A no-op packet brings the body above 32 MiB without the cost of parsing it.
    assert.equal(await other.post(sid, `6${"a".repeat(32e6)}\x1e421["length","${"a".repeat(2e6)}"]`), 200);
    assert.equal(await (await other.poll(sid)).text(), "431[2000000]");
  },

  async "a small limit, no compression and no WebSocket"() {
    const { direct } = await start({ maxHttpBufferSize: 3000, httpCompression: false, transports: ["polling"] });
    const sid = await direct.openPolling();
    await assert.rejects(other.openWebSocket({ sid }), /400/);
    assert.equal(await other.post(sid, `421["echo","${"a".repeat(2000)}"]`), 200);
    assert.equal((await other.poll(sid)).headers.get("content-encoding"), null);
    assert.equal(await other.post(sid, "4".repeat(3001)), 413);
  },

  async "a compressed upgrade"() {
    const { direct } = await start({ maxHttpBufferSize: 3e6, perMessageDeflate: true });
    const socket = await other.openWebSocket({ sid: await direct.openPolling() });
    const text = "a".repeat(2e6);
    socket.send("2probe");
    await until("the response to the probe", () => socket.packets.includes("3probe"), WAIT_TIMEOUT_MS);
    socket.send("5");
    socket.send(`421["echo","${text}"]`);
    await until("the echo", () => socket.packets.includes(`431["${text}"]`), WAIT_TIMEOUT_MS);
    assert.ok(socket.response.socket.bytesRead < text.length / 10);
  },
});
