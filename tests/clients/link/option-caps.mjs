// Checks the operator's caps on a server's options, and the warnings about options that a node does not apply.
//   node link/option-caps.mjs PRIVATE_URL PUBLIC_URL
import assert from "node:assert/strict";
import { installed } from "./installed.mjs";
import { runChecks, startApplication, waitForWarning } from "./option-kit.mjs";

const [privateUrl, publicUrl] = process.argv.slice(2);
const { Server } = await installed();
const start = (options) => startApplication(Server, { privateUrl, publicUrl }, options);

await runChecks({
  async "capped options"() {
    const options = { maxHttpBufferSize: Infinity, pingInterval: 5, pingTimeout: 1e9 };
    const { direct } = await start(options);
    const { maxPayload, pingInterval, pingTimeout } = await direct.handshake();
    assert.deepEqual([maxPayload, pingInterval, pingTimeout], [2e6, 5000, 60_000]);
    await waitForWarning(/maxHttpBufferSize is lowered to 2000000 bytes .* link\.max_payload/);
    await waitForWarning(/pingInterval is raised to 5000 ms .* link\.min_ping_interval/);
    await waitForWarning(/pingTimeout is lowered to 60000 ms .* link\.max_timeout/);
  },

  async "compression that the node does not allow"() {
    const { direct } = await start({ httpCompression: { threshold: 0 } });
    const sid = await direct.openPolling();
    await direct.post(sid, '421["echo","a"]');
    assert.equal((await direct.poll(sid)).headers.get("content-encoding"), null);
    await waitForWarning(/httpCompression is turned off .* link\.allow_compression/);
  },

  async "a transport that the node has turned off"() {
    const { direct } = await start({ transports: ["polling", "websocket"] });
    assert.deepEqual((await direct.handshake()).upgrades, []);
    await waitForWarning(/transports lists "websocket", which is turned off .* engine\.transports/);
  },

  async "invalid options"() {
    const { direct } = await start({ pingTimeout: NaN, cookie: { name: "a;b" } });
    const { pingTimeout, response } = await direct.handshake();
    assert.deepEqual([pingTimeout, response.headers.get("set-cookie")], [20_000, null]);
    await waitForWarning(/pingTimeout has no effect: it must be a number/);
    await waitForWarning(/cookie has no effect: .*name/);
  },
});
