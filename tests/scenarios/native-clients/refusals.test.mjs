// Refusals for now and for good, as the libraries of .NET, Swift and JavaScript experience them.
import assert from "node:assert/strict";
import WebSocket from "ws";
import { check, collect, latencyLimit, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf } from "../../clients/lib/clients.mjs";
import { allowAll, serveJson } from "../../clients/lib/json-server.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG, nowSeconds } from "../../clients/lib/tokens.mjs";
import { DotNetClient, SwiftClient } from "./stand-ins.mjs";

const DEFAULT_LIMITS = { env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: undefined } };
const ENDED_SESSION = { userId: "ann", sessionID: "ended" };
const connectHook = (url) => `[[hooks]]\nurl = "${url}"\nevents = ["connect"]\nsecret = "what both sides know"\n`;

/** The settings for each dependency that can fail during a CONNECT. */
const DEPENDENCIES = {
  "the login route": (url) => `[auth.forward]\nurl = "${url}"\n`,
  "a connect hook": (url) => JWT_CONFIG + connectHook(url),
};

/** Starts a node whose dependency fails until `outage.hasEnded`. */
async function startOutage(defer, dependency = "the login route") {
  const outage = { hasEnded: false, auth: hs256({ sub: "ann" }) };
  const respond = dependency === "the login route" ? () => ({ id: "ann" }) : allowAll;
  const url = await serveJson(defer, (_, body) => [outage.hasEnded ? 200 : 502, respond(body)]);
  outage.node = await startNode(defer, DEPENDENCIES[dependency](url));
  return outage;
}

async function countConnections(node) {
  const samples = (await node.metrics()).matchAll(/^tidings_connections\{.*\} (\d+)$/gm);
  return [...samples].reduce((sum, [, count]) => sum + Number(count), 0);
}

const intervals = ({ handshakeTimes: times }) => times.slice(1).map((time, index) => time - times[index]);

for (const dependency of Object.keys(DEPENDENCIES)) {
  check(`.NET gets an error while ${dependency} is down`, async (defer) => {
    const { node, auth } = await startOutage(defer, dependency);
    for (const options of [{}, { userAgent: "Shop/4.2 (.NET)" }]) {
      const client = new DotNetClient(node, auth, options);
      await until("the error arrives", () => client.errors.length > 0);
      // An application may connect again from its error handler.
      assert.ok(performance.now() - client.handshakeTimes[0] > 1990);
      assert.deepEqual(client.errors, [{ message: "try again later: unavailable", data: { code: "unavailable" } }]);
    }
  });

  for (const transport of ["polling", "websocket"]) {
    check(`Swift over ${transport} retries every 2 s while ${dependency} is down`, async (defer) => {
      const outage = await startOutage(defer, dependency);
      const phone = new SwiftClient(outage.node, outage.auth, transport);
      await until("it retries", () => phone.handshakeTimes.length > 3, 30_000);
      outage.hasEnded = true;
      await until("it connects", () => phone.connectCount === 1);
      assert.ok(intervals(phone).every((ms) => ms > 1990), `${intervals(phone)}`);
      assert.deepEqual(phone.errors, []);
    });
  }
}

check("a client with only a name of its own gets nothing but the handshake before the close", async (defer) => {
  const { node, auth } = await startOutage(defer);
  const url = `${node.url.replace("http", "ws")}/socket.io/?EIO=4&transport=websocket`;
  const websocket = new WebSocket(url, { perMessageDeflate: false, headers: { "user-agent": "thermostat/2" } });
  const packets = collect(websocket, "message");
  await once(websocket, "message");
  websocket.send(`40${JSON.stringify(auth)}`);
  await once(websocket, "close");
  assert.deepEqual(packets.slice(1).map(([packet]) => String(packet)), []);
});

check("JavaScript is closed at once, with the reason", async (defer) => {
  const { node, auth } = await startOutage(defer);
  const began = performance.now();
  assert.equal(await outcomeOf(createClient(node, auth)), "unavailable");
  assert.ok(performance.now() - began < latencyLimit(500));
});

check("JavaScript retries by itself even if its handshake looks like .NET's", async (defer) => {
  const outage = await startOutage(defer);
  const socket = createClient(outage.node, outage.auth, { perMessageDeflate: false, reconnection: true });
  await once(socket.io, "reconnect");
  outage.hasEnded = true;
  await until("it connects", () => socket.connected);
});

check(".NET gets an error if the node stops before it has answered", async (defer) => {
  let isAsked = false;
  const url = await serveJson(defer, () => new Promise(() => (isAsked = true)));
  const node = await startNode(defer, DEPENDENCIES["the login route"](url));
  const clients = [new DotNetClient(node, { token: "of-ann" }), new DotNetClient(node, undefined)];
  await until("both wait", async () => isAsked && (await countConnections(node)) === 2);
  await node.stop();
  await until("both get the error", () => clients.every(({ errors }) => errors[0]?.data.code === "shutting_down"));
});

check(".NET gets an error above its user's limit", async (defer) => {
  const node = await startNode(defer, `${JWT_CONFIG}[limits]\nconnections_per_minute_per_user = 1\n`, DEFAULT_LIMITS);
  await connectClient(node, hs256({ sub: "ann" }));
  const client = new DotNetClient(node, hs256({ sub: "ann" }));
  await until("the error arrives", () => client.errors[0]?.data.code === "rate_limited");
});

for (const userAgent of [undefined, "Shop/4.2"]) {
  check(`.NET as ${userAgent} notices a restart, a missed ping and an expired token`, async (defer) => {
    const config = `${JWT_CONFIG}[engine]\nping_interval = "1s"\nping_timeout = "2s"\n`;
    const node = await startNode(defer, config, { hasFixedPorts: true });
    const client = new DotNetClient(node, hs256({ sub: "ann" }), { userAgent });
    await until("it connects", () => client.connectCount === 1);
    await node.restart();
    await until("it returns after the restart", () => client.connectCount === 2);
    client.ignoresPings = true;
    await until("it returns after the missed ping", () => client.connectCount === 3);
    const expiring = new DotNetClient(node, hs256({ sub: "bob", exp: Math.ceil(nowSeconds()) + 3 }), { userAgent });
    await until("it learns of the expiry", () => expiring.errors[0]?.data.code === "expired_token");
  });
}

// Socket.IO 4.8 closes a connection without a namespace after `connectTimeout`, 45 s; see `Client.setup` in client.ts.
check("iPhones that are refused or logged out return every 45 s, and leave their address's limit to others", async (defer) => {
  const node = await startNode(defer, "", DEFAULT_LIMITS);
  const phones = ["polling", "websocket"].flatMap((transport) => [
    new SwiftClient(node, ENDED_SESSION, transport),
    Object.assign(new SwiftClient(node, {}, transport), { namespace: "/unknown," }),
    new SwiftClient(node, undefined, transport),
  ]);
  await until("all return", () => phones.every((it) => it.handshakeTimes.length > 1), 90_000);
  await until("all are held again", async () => (await countConnections(node)) === phones.length);
  for (const phone of phones) assert.ok(intervals(phone)[0] > 44_900 && phone.failedHandshakeCount === 0, `${intervals(phone)}`);
  // Six of the address's ten connections are the first handshakes. The second ones must not count.
  for (let count = 0; count < 4; count++) await connectClient(node, await node.session(`colleague-${count}`));
});

check("refused connections make way for good ones", async (defer) => {
  const node = await startNode(defer, "[limits]\nconnections = 8\n");
  const refused = Array.from({ length: 6 }, () => new DotNetClient(node, ENDED_SESSION));
  await until("all are refused", () => refused.every(({ errors }) => errors.length === 1));
  for (let count = 0; count < 8; count++) await connectClient(node, await node.session("ann"));
  await until("they are closed", async () => (await countConnections(node)) === 8);
  assert.equal(await outcomeOf(createClient(node, await node.session("ann"))), "websocket error");
});

check("a refused client can log in on the same connection", async (defer) => {
  const node = await startNode(defer, "[limits]\nconnections = 2\n");
  const client = new DotNetClient(node, ENDED_SESSION);
  await until("it is refused", () => client.errors.length === 1);
  client.websocket.send(`40${JSON.stringify(await node.session("ann"))}`);
  await until("it connects", () => client.connectCount === 1);
  await connectClient(node, await node.session("bob"));
  assert.equal(await outcomeOf(createClient(node, await node.session("eve"))), "websocket error");
});

check("refusals are no way past the limit on connections", async (defer) => {
  const node = await startNode(defer, "[limits]\nconnections = 4\n");
  const clients = [];
  for (let count = 0; count < 8; count++) {
    const client = new DotNetClient(node, ENDED_SESSION);
    clients.push(client);
    await until("it is refused", () => client.errors.length === 1);
  }
  const [persistent, ...others] = clients;
  const repeating = setInterval(() => persistent.websocket.send("40/unknown,", () => {}), 200);
  defer(() => clearInterval(repeating));
  const auth = JSON.stringify(await node.session("ann"));
  for (const client of others) client.websocket.send(`40${auth}`, () => {});
  const isClosed = ({ websocket }) => websocket.readyState === websocket.CLOSED;
  await until("the rest are closed", () => clients.every((it) => it.connectCount > 0 || isClosed(it)));
  assert.ok(others.filter((it) => it.connectCount > 0).length <= 4);
});

await runChecks({ deadlineMs: 150_000 });
