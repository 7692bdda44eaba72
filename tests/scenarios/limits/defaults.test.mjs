// The default limits admit an office, and let a busy user leave rooms and renew a token.
// The limits of docs/moving.md apply to the clients of linked servers.
import assert from "node:assert/strict";
import { startServer } from "../../clients/adapter/support.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf, roomsOf, subscribe } from "../../clients/lib/clients.mjs";
import { patientForwardAuth, serveJson } from "../../clients/lib/json-server.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CHAT = `[channels.chat]\nrooms = ["chat"]\nclass = "live"\nguests = true\n`;

/** @param {string | undefined} limit */
const perAddress = (limit) => ({ env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: limit } });

/**
 * @template T
 * @param {number} length
 * @param {(index: number) => Promise<T>} action
 */
const concurrently = (length, action) => Promise.all(Array.from({ length }, (_, index) => action(index)));

/** @param {{ url: string }} node */
const handshakeStatus = async (node) => (await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`)).status;

check("pending logins do not hold up further ones", async (defer) => {
  let requestCount = 0;
  const url = await serveJson(defer, async () => {
    const id = `user${requestCount++}`;
    await until("all logins are pending", () => requestCount >= 15, 50_000);
    return [200, { id }];
  });
  const node = await startNode(defer, patientForwardAuth(url), perAddress("auto"));
  await concurrently(15, (index) => connectClient(node, { token: `token${index}` }));
});

check("a user in a reload loop is limited, and colleagues are not", async (defer) => {
  const node = await startNode(defer, `limits.connections_per_minute_per_user = 12\n${JWT_CONFIG}${CHAT}`, perAddress("auto"));
  const auth = hs256({ sub: "ann" });
  for (let index = 0; index < 24; index++) {
    assert.equal(await outcomeOf(createClient(node, auth)), index < 12 ? "connected" : "rate_limited");
  }
  await connectClient(node, hs256({ sub: "bob" }));
  await until("the log names the limit", () => node.log.includes("limits.connections_per_minute_per_user"));
});

check("an explicit limit per address counts logins too", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG + CHAT, perAddress("2"));
  await concurrently(2, (index) => connectClient(node, hs256({ sub: `user${index}` })));
  assert.equal(await handshakeStatus(node), 429);
});

check("unsubscribe and auth:refresh each have a bounded reserve", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG + CHAT);
  const auth = hs256({ sub: "ann" });
  const socket = await connectClient(node, auth);
  await concurrently(100, () => subscribe(socket, "chat"));
  assert.equal(await subscribe(socket, "chat"), "rate_limited");
  for (const [event, argument] of Object.entries({ "unsubscribe:chat": {}, "auth:refresh": auth })) {
    const replies = await concurrently(101, () => socket.emitWithAck(event, argument));
    assert.deepEqual(replies.filter(({ ok }) => !ok).map(({ error }) => error.code), ["rate_limited"]);
  }
  assert.deepEqual(await roomsOf(node, socket), []);
});

/** Starts a node with the migration guide's limits, and returns two servers that are linked to it. */
async function startLimitedServers(defer) {
  const node = await startNode(defer, docExample("moving.md", "moving-limits"), perAddress(undefined));
  return concurrently(2, async () => {
    const server = await startServer(defer, "server", { tidings: node.privateUrl, key: API_KEY });
    await server.linked;
    return { ...server, defer };
  });
}

check("the migration guide's limit per address covers all linked servers", async (defer) => {
  const servers = await startLimitedServers(defer);
  await concurrently(20, (index) => connectClient(servers[index % 2], {}));
  for (const server of servers) assert.equal(await handshakeStatus(server), 429);
  await connectClient(servers[0], {}, { extraHeaders: { "x-forwarded-for": "192.0.2.1" } });
});

check("the migration guide's limit per socket delays events and drops none", async (defer) => {
  const servers = await startLimitedServers(defer);
  for (const { io } of servers) io.on("connection", (socket) => socket.on("echo", (value, reply) => reply(value)));
  const socket = await connectClient(servers[0], {});
  const began = performance.now();
  await concurrently(30, async (index) => assert.equal(await socket.emitWithAck("echo", index), index));
  // Ten events pass at once, and twenty take about 2 s. Load can only make that longer.
  assert.ok(performance.now() - began > 1500, "the events were not delayed");
});

await runChecks();
