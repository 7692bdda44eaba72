// What libraries without recovery, booleans or a browser's origin need from the node.
// needs: nodes=3
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf, reconnect, takeOffline } from "../../clients/lib/clients.mjs";
import { API_KEY, startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { installed } from "../../clients/link/installed.mjs";

const DEFAULT_LIMITS = { hasFixedPorts: true, env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: undefined } };
const GUESTS = `[channels.lobby]\nrooms = ["lobby"]\nclass = "recoverable"\nguests = true\n`;
const LIVE_ONLY = `[channels.live]\nrooms = ["live"]\nclass = "live"\n`;
const LINKED = `[[namespaces]]\nname = "/"\nlinked = true\n`;

const askRecovery = (socket) => socket.emitWithAck("tidings:recovery");

async function linkServer(defer, node, options, httpServer) {
  const { Server } = await installed();
  const settings = { tidings: node.privateUrl, key: API_KEY, ...options };
  const io = httpServer ? new Server(httpServer, settings) : new Server(settings);
  defer(() => io.close());
  io.on("connection", () => {});
  await once(io.engine, "linked");
  return io;
}

check("tidings:recovery agrees with the CONNECT reply, for users and guests", async (defer) => {
  const node = await startNode(defer, GUESTS);
  for (const auth of [await node.session("ann"), {}]) {
    const socket = await connectClient(node, auth);
    const pid = socket._pid;
    assert.deepEqual(await askRecovery(socket), { ok: true, recovered: false, pid });
    await takeOffline(node, socket);
    await reconnect(node, socket);
    assert.deepEqual(await askRecovery(socket), { ok: true, recovered: true, pid });
  }
});

check("tidings:recovery gives the pid of a linked server that recovers by itself", async (defer) => {
  const node = await startNode(defer, `${JWT_CONFIG}${LIVE_ONLY}${LINKED}`);
  const io = await linkServer(defer, node, { connectionStateRecovery: {} });
  const socket = await connectClient(node, hs256({ sub: "ann" }));
  assert.deepEqual(await askRecovery(socket), { ok: true, recovered: false, pid: socket._pid });
  io.emit("note", "offset");
  await until("the offset arrives", () => socket.notes.length > 0);
  await Promise.all([once(io.sockets.sockets.get(socket.id), "disconnect"), socket.io.engine.close()]);
  await reconnect(node, socket);
  assert.deepEqual([socket.recovered, await askRecovery(socket)], [true, { ok: true, recovered: true, pid: socket._pid }]);
});

// `IO.Options.auth` in socket.io-client 2.1.2 for Java is a `Map<String, String>`.
check("the options in auth may be strings", async (defer) => {
  const node = await startNode(defer, "");
  const socket = await connectClient(node, { ...(await node.session("ann")), recovery: "false", withRooms: "true" });
  assert.deepEqual(await askRecovery(socket), { ok: true, recovered: false });
  assert.deepEqual((await socket.emitWithAck("subscribe:trades")).rooms, ["trades:ann"]);
});

// PHP's `json_encode([])` gives a list.
check("an empty list is an empty argument", async (defer) => {
  const node = await startNode(defer, "");
  const socket = await connectClient(node, await node.session("ann"));
  assert.deepEqual((await socket.emitWithAck("subscribe:trades", [])).joined, ["trades:ann"]);
  assert.deepEqual((await socket.emitWithAck("unsubscribe:trades", [])).left, ["trades:ann"]);
  assert.equal((await socket.emitWithAck("subscribe:trades", ["ann"])).error.code, "invalid_params");
});

// RFC 6454, section 6.2, has what a browser can send. maldikhan/go.socket.io sends its whole URL.
for (const cors of [undefined, { origin: "https://app.example" }]) {
  check(`an origin that no browser can send counts as none, with cors ${JSON.stringify(cors)}`, async (defer) => {
    const node = await startNode(defer, JWT_CONFIG + LINKED);
    const server = createServer();
    await once(server.listen(0, "127.0.0.1"), "listening");
    await linkServer(defer, node, { cors }, server);
    const foreign = ["https://a.example", "https://a.example https://b.example", "https://a.example/, https://b.example"];
    for (const url of [node.url, `http://127.0.0.1:${server.address().port}`]) {
      const outcome = (origin) => outcomeOf(createClient({ url, defer }, hs256({ sub: "ann" }), { extraHeaders: { origin } }));
      for (const origin of ["http://a.example:8080/socket.io/?eio=4", "https://[::1]/", "ws://a.example", "wss://a.example:443"]) {
        assert.equal(await outcome(origin), "connected", `${origin} at ${url}`);
      }
      for (const origin of [...foreign, "null", "file://", "file:///index.html", "capacitor://localhost/"]) {
        assert.equal(await outcome(origin), "websocket error", `${origin} at ${url}`);
      }
    }
  });
}

/** Returns how many of 15 new clients connect to `node`, one after another. */
async function countAdmitted(node, authOf) {
  const outcomes = [];
  for (let index = 0; index < 15; index++) outcomes.push(await outcomeOf(createClient(node, await authOf(`user-${index}`))));
  return outcomes.filter((it) => it === "connected").length;
}

for (const [name, config] of [["sessions", ""], ["sessions beside tokens", JWT_CONFIG]]) {
  check(`${name} pass their address's limit after a restart`, async (defer) => {
    const node = await startNode(defer, config, DEFAULT_LIMITS);
    await node.restart();
    assert.equal(await countAdmitted(node, (user) => node.session(user)), 15);
  });
}

check("the address's limit holds without a restart, for guests, and for one user in a loop", async (defer) => {
  const node = await startNode(defer, GUESTS, DEFAULT_LIMITS);
  assert.equal(await countAdmitted(node, (user) => node.session(user)), 10);
  await node.restart();
  assert.equal(await countAdmitted(node, () => ({})), 0);
  const auth = await node.session("ann");
  await until("ann is limited", async () => (await countAdmitted(node, () => auth)) < 15);
});

for (const signal of ["SIGTERM", "SIGKILL"]) {
  check(`sessions pass their address's limit after a peer's ${signal}`, async (defer) => {
    // With a recoverable channel, a connect would also depend on the failover of the peer's slots.
    const [node, peer] = await startCluster(defer, 3, LIVE_ONLY, DEFAULT_LIMITS);
    await peer.stop(signal);
    await until("the peer is gone", async () => (await node.metrics()).match(/^tidings_cluster_peer_alive\{.*\} 1$/gm).length === 1, 30_000);
    assert.equal(await countAdmitted(node, (user) => node.session(user)), 15);
  });
}

await runChecks();
