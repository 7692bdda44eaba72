// Checks that each key of Socket.IO's `ServerOptions` has its effect or causes a warning. The keys come from the
// installed type declarations, so a new one fails the test. Each check is an application of its own on one node.
//   node link/option-keys.mjs PRIVATE_URL PUBLIC_URL
//   node link/option-keys.mjs                           the same checks against Socket.IO itself
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import ts from "typescript";
import { until } from "../lib/check.mjs";
import { folder, installed } from "./installed.mjs";
import {
  requireInstalled,
  runChecks,
  startApplication,
  waitForWarning,
  WAIT_TIMEOUT_MS,
  warnings,
  WebSocket,
  WebSocketServer,
} from "./option-kit.mjs";

const [privateUrl, publicUrl] = process.argv.slice(2);
const node = privateUrl && { privateUrl, publicUrl };
const { Server } = node ? await installed() : requireInstalled("socket.io-stock");
const start = (options) => startApplication(Server, node, options);

function readOptionKeys() {
  const file = `${folder}/node_modules/socket.io-stock/dist/index.d.ts`;
  // Loading only the files that declare options saves seconds.
  const engineFiles = ["engine.io", "server"].map((name) => `${folder}/node_modules/engine.io/build/${name}.d.ts`);
  const settings = { module: ts.ModuleKind.Node16, noLib: true, noResolve: true, types: [] };
  const program = ts.createProgram([file, ...engineFiles], settings);
  const checker = program.getTypeChecker();
  const module = checker.getSymbolAtLocation(program.getSourceFile(file));
  const options = checker.getExportsOfModule(module).find(({ name }) => name === "ServerOptions");
  return checker.getPropertiesOfType(checker.getDeclaredTypeOfSymbol(options)).map(({ name }) => name);
}

/** Runs `check` at the application's port and directly at the node. */
async function atEachEndpoint(options, check) {
  const application = await start(options);
  await Promise.all(application.endpoints.map((endpoint) => check(endpoint, application.io)));
}

const expectedWarnings = [];

async function expectWarning(options, name) {
  if (!node) return;
  const pattern = new RegExp(`the option ${name} `);
  expectedWarnings.push(pattern);
  await start(options);
  await waitForWarning(pattern);
}

/** Returns whether a WebSocket to another path survives until its own handler accepts it after `delayMs`. */
async function foreignUpgradeSurvives(options, delayMs) {
  const { http, own } = await start(options);
  const foreign = new WebSocketServer({ noServer: true });
  http.on("upgrade", (...upgrade) => sleep(delayMs).then(() => foreign.handleUpgrade(...upgrade, () => {})));
  return once(new WebSocket(`${own.origin}/foreign`), "open").then(
    () => true,
    () => false,
  );
}

/** Returns the encoding of a poll that carries `length` bytes. */
async function pollEncoding(endpoint, length) {
  const sid = await endpoint.openPolling();
  await endpoint.post(sid, `421["echo","${"a".repeat(length)}"]`);
  return (await endpoint.poll(sid)).headers.get("content-encoding");
}

/** Returns the bytes on the wire of an acknowledgement that carries `length` bytes. */
async function webSocketBytes(socket, length) {
  const [before, count] = [socket.response.socket.bytesRead, socket.packets.length];
  socket.send(`421["echo","${"a".repeat(length)}"]`);
  await until("the acknowledgement", () => socket.packets.length > count, WAIT_TIMEOUT_MS);
  return socket.response.socket.bytesRead - before;
}

async function joinMainNamespace(socket) {
  socket.send("40");
  await until("the namespace is joined", () => socket.packets.some((packet) => packet.startsWith("40")), WAIT_TIMEOUT_MS);
}

/** A parser that Socket.IO's default one cannot read. */
function createJsonParser() {
  const { Decoder } = requireInstalled("socket.io-parser");
  return {
    Encoder: class {
      encode = (packet) => [JSON.stringify(packet)];
    },
    Decoder: class extends Decoder {
      add = (text) => this.emit("decoded", JSON.parse(text));
    },
  };
}

const checks = {
  async adapter() {
    class CustomAdapter extends requireInstalled("socket.io-adapter").Adapter {}
    expectedWarnings.push(/adapter/);
    const { io, own } = await start({ adapter: CustomAdapter });
    if (!(io.sockets.adapter instanceof CustomAdapter)) await waitForWarning(/adapter/);
    io.on("connection", (socket) => {
      socket.join("room");
      socket.on("ping room", () => io.to("room").emit("pong room"));
    });
    await once((await own.connect()).emit("ping room"), "pong room");
  },

  async addTrailingSlash() {
    const { own } = await start({ addTrailingSlash: false });
    assert.equal((await fetch(own.url().replace("/?", "?"))).status, 200);
  },

  async allowEIO3() {
    const { own } = await start({ allowEIO3: true });
    assert.match(await (await fetch(own.url({ EIO: 3, b64: 1 }))).text(), /^\d+:0\{/);
  },

  allowRequest: () =>
    atEachEndpoint({ allowRequest: ({ headers }, done) => done(null, !headers.stranger) }, async (endpoint) => {
      assert.equal((await endpoint.handshake()).response.status, 200);
      assert.equal((await endpoint.handshake({ stranger: "1" })).response.status, 403);
    }),

  allowUpgrades: () =>
    atEachEndpoint({ allowUpgrades: false }, async (endpoint) => {
      assert.deepEqual((await endpoint.handshake()).upgrades, []);
    }),

  async cleanupEmptyChildNamespaces() {
    const { io, own } = await start({ cleanupEmptyChildNamespaces: true });
    io.of(/^\/child-\d$/);
    const client = await own.connect({}, "/child-1");
    assert.ok(io._nsps.has("/child-1"));
    client.close();
    await until("the namespace is removed", () => !io._nsps.has("/child-1"), WAIT_TIMEOUT_MS);
  },

  async connectionStateRecovery() {
    const { io, own } = await start({ connectionStateRecovery: {} });
    io.on("connection", (socket) => socket.on("start", () => io.emit("first")));
    const client = await own.connect({ reconnectionDelay: 10, transports: ["websocket"] });
    await once(client.emit("start"), "first");
    const disconnected = once(io.sockets.sockets.get(client.id), "disconnect");
    client.io.reconnection(false).engine.close();
    await disconnected;
    io.emit("missed");
    await once(client.connect(), "missed");
    assert.ok(client.recovered);
  },

  connectTimeout: () =>
    atEachEndpoint({ connectTimeout: 5000 }, async (endpoint, io) => {
      io.of("/hung").use(() => {});
      const joined = await endpoint.openWebSocket();
      await joinMainNamespace(joined);
      const [idle, hung] = [await endpoint.openWebSocket(), await endpoint.openWebSocket()];
      hung.send("40/hung,");
      await Promise.all([idle.closed, hung.closed]);
      assert.equal(joined.readyState, WebSocket.OPEN);
      assert.equal(io.connectTimeout(), 5000);
    }),

  async cookie() {
    await atEachEndpoint({ cookie: true }, async (endpoint) => {
      const { response, sid } = await endpoint.handshake();
      assert.equal(response.headers.get("set-cookie"), `io=${sid}; Path=/; HttpOnly; SameSite=Lax`);
      // Engine.IO sets it in no other response.
      assert.equal((await fetch(endpoint.url({ sid }), { method: "POST", body: "40" })).headers.get("set-cookie"), null);
      assert.equal((await endpoint.poll(sid)).headers.get("set-cookie"), null);
      assert.equal((await endpoint.openWebSocket()).response.headers["set-cookie"], undefined);
    });
    await atEachEndpoint({ cookie: { name: "lb", path: false, maxAge: 60, secure: true } }, async (endpoint) => {
      const { response, sid } = await endpoint.handshake();
      assert.equal(response.headers.get("set-cookie"), `lb=${sid}; Max-Age=60; HttpOnly; Secure; SameSite=Lax`);
    });
    const { io, own } = await start({ cookie: true });
    io.engine.on("initial_headers", (headers) => headers["Set-Cookie"].push("more=1"));
    assert.match((await own.handshake()).response.headers.get("set-cookie"), /^io=.*, more=1$/);
    await expectWarning({ cookie: { encode: btoa } }, "cookie.encode");
  },

  async cors() {
    const { own } = await start({ cors: { origin: "https://page.example" } });
    const { response } = await own.handshake({ origin: "https://page.example" });
    assert.equal(response.headers.get("access-control-allow-origin"), "https://page.example");
  },

  async destroyUpgrade() {
    assert.ok(await foreignUpgradeSurvives({ destroyUpgrade: false, destroyUpgradeTimeout: 1 }, 20));
  },

  async destroyUpgradeTimeout() {
    // The default is one second.
    assert.ok(await foreignUpgradeSurvives({ destroyUpgradeTimeout: 60_000 }, 1500));
    assert.ok(!(await foreignUpgradeSurvives({ destroyUpgradeTimeout: 1 }, 60_000)));
  },

  async httpCompression() {
    await atEachEndpoint({ httpCompression: false }, async (endpoint) => {
      assert.equal(await pollEncoding(endpoint, 5000), null);
    });
    await atEachEndpoint({ httpCompression: { threshold: 300 } }, async (endpoint) => {
      assert.equal(await pollEncoding(endpoint, 200), null);
      assert.equal(await pollEncoding(endpoint, 400), "gzip");
    });
    await expectWarning({ httpCompression: { threshold: 1, level: 9 } }, "httpCompression.level");
  },

  httpRequestBodyTimeout: () =>
    atEachEndpoint({ httpRequestBodyTimeout: 50 }, async (endpoint) => {
      assert.notEqual(await endpoint.postHead((await endpoint.handshake()).sid, 100), 200);
    }),

  async initialPacket() {
    const { own } = await start({ initialPacket: "first" });
    const socket = await own.openWebSocket();
    await until("the initial packet", () => socket.packets.length > 1, WAIT_TIMEOUT_MS);
    assert.equal(socket.packets[1], "4first");
  },

  maxBufferedChunks: () => expectWarning({ maxBufferedChunks: 5 }, "maxBufferedChunks"),

  async maxHttpBufferSize() {
    await atEachEndpoint({ maxHttpBufferSize: 200 }, async (endpoint) => {
      const { sid, maxPayload } = await endpoint.handshake();
      assert.equal(maxPayload, 200);
      assert.equal(await endpoint.post(sid, `40{"a":"${"a".repeat(190)}"}`), 200);
      assert.equal(await endpoint.post(sid, "4".repeat(201)), 413);
      const socket = await endpoint.openWebSocket();
      socket.send("4".repeat(201));
      assert.equal(await socket.closed, 1009);
    });
    await atEachEndpoint({ maxHttpBufferSize: 3e6 }, async (endpoint) => {
      const photo = Buffer.alloc(1.2e6, 7);
      for (const transports of [["polling"], ["websocket"], ["polling", "websocket"]]) {
        const client = await endpoint.connect({ transports });
        await until("the client has its last transport", () => client.io.engine.transport.name === transports.at(-1), WAIT_TIMEOUT_MS);
        assert.ok(photo.equals(await client.emitWithAck("echo", photo)));
      }
    });
  },

  async parser() {
    const parser = createJsonParser();
    const { own } = await start({ parser });
    assert.equal(await (await own.connect({ parser })).emitWithAck("echo", 7), 7);
  },

  path: () => atEachEndpoint({ path: "/custom/path" }, (endpoint) => endpoint.connect()),

  async perMessageDeflate() {
    await atEachEndpoint({}, async (endpoint) => assert.equal((await endpoint.openWebSocket()).extensions, ""));
    const perMessageDeflate = { threshold: 300, serverNoContextTakeover: true };
    await atEachEndpoint({ perMessageDeflate }, async (endpoint) => {
      const direct = await endpoint.openWebSocket();
      await joinMainNamespace(direct);
      const upgraded = await endpoint.openWebSocket({ sid: await endpoint.openPolling() });
      upgraded.send("2probe");
      await until("the response to the probe", () => upgraded.packets.includes("3probe"), WAIT_TIMEOUT_MS);
      upgraded.send("5");
      for (const socket of [direct, upgraded]) {
        assert.equal(socket.extensions, "permessage-deflate");
        assert.ok((await webSocketBytes(socket, 200)) > 200);
        assert.ok((await webSocketBytes(socket, 400)) < 100);
      }
    });
    await expectWarning({ perMessageDeflate: { serverMaxWindowBits: 10 } }, "perMessageDeflate.serverMaxWindowBits");
  },

  pingInterval: () =>
    atEachEndpoint({ pingInterval: 30 }, async (endpoint, io) => {
      assert.equal((await endpoint.handshake()).pingInterval, 30);
      const client = await endpoint.connect({ transports: ["websocket"] });
      await once(client.io, "ping");
      await once(io.sockets.sockets.get(client.id).conn, "heartbeat");
      client.close();
    }),

  // A string, as from an environment variable.
  pingTimeout: () =>
    atEachEndpoint({ pingInterval: 30, pingTimeout: "40" }, async (endpoint) => {
      assert.equal(Number((await endpoint.handshake()).pingTimeout), 40);
      await (await endpoint.openWebSocket()).closed;
    }),

  async serveClient() {
    for (const serveClient of [true, false]) {
      const { own } = await start({ serveClient });
      assert.equal((await fetch(`${own.origin}${own.path}/socket.io.js`)).ok, serveClient);
    }
  },

  async transports() {
    await atEachEndpoint({ transports: ["polling"] }, async (endpoint) => {
      const { sid, upgrades } = await endpoint.handshake();
      assert.deepEqual(upgrades, []);
      await assert.rejects(endpoint.openWebSocket(), /400/);
      await assert.rejects(endpoint.openWebSocket({ sid }), /400/);
    });
    await atEachEndpoint({ transports: ["websocket"] }, async (endpoint) => {
      assert.equal((await endpoint.handshake()).text, '{"code":0,"message":"Transport unknown"}');
      await endpoint.connect({ transports: ["websocket"] });
    });
    // The application's own HTTP/3 server takes the upgrade. This node has none.
    const { own, direct } = await start({ transports: ["polling", "webtransport"] });
    assert.deepEqual((await own.handshake()).upgrades, ["webtransport"]);
    if (direct) assert.deepEqual((await direct.handshake()).upgrades, []);
  },

  upgradeTimeout: () =>
    atEachEndpoint({ upgradeTimeout: 50 }, async (endpoint) => {
      await (await endpoint.openWebSocket({ sid: await endpoint.openPolling() })).closed;
    }),

  async wsEngine() {
    let upgradeCount = 0;
    class CountingEngine extends WebSocketServer {
      handleUpgrade(...upgrade) {
        upgradeCount += 1;
        super.handleUpgrade(...upgrade);
      }
    }
    const { own } = await start({ wsEngine: CountingEngine });
    await own.connect({ transports: ["websocket"] });
    assert.equal(upgradeCount, 1);
  },
};

const keys = readOptionKeys().sort();
const { OPTION_HANDLERS } = requireInstalled(`${folder}/node_modules/@tidings/socket.io/dist/option-table.js`);
assert.deepEqual(Object.keys(OPTION_HANDLERS).sort(), keys, "the package classifies each option");
assert.deepEqual(Object.keys(checks).sort(), keys, "each option has a check");

await runChecks(checks, () => {
  const unexpected = warnings.filter((warning) => !expectedWarnings.some((pattern) => pattern.test(warning)));
  assert.deepEqual(unexpected, [], "options that work cause no warning");
});
