// Many users share one address, with the default limits and token or forward logins.
// needs: nodes=3
import assert from "node:assert/strict";
import { WebSocket } from "ws";
import { check, latencyLimit, once, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf } from "../../clients/lib/clients.mjs";
import { patientForwardAuth, serveJson } from "../../clients/lib/json-server.mjs";
import { startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const FLOOD_LIMIT = 500;
const AUTO = { env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "auto" } };
const GUESTS = `[channels.chat]\nrooms = ["chat"]\nclass = "live"\nguests = true\n`;
const TRANSPORTS = ["websocket", "polling", "sse"];

const concurrently = (length, action) => Promise.all(Array.from({ length }, (_, index) => action(index)));
const jwtLogins = () => ({ config: JWT_CONFIG, valid: (sub) => hs256({ sub }), stale: hs256({ sub: "ann", exp: 1 }), code: "expired_token" });

async function forwardLogins(defer) {
  const requests = [];
  const url = await serveJson(defer, ({ headers }) => {
    const id = headers.authorization.split(" ")[1];
    requests.push(id);
    return [id === "stale" ? 401 : 200, { id }];
  });
  return { config: patientForwardAuth(url), valid: (token) => ({ token }), stale: { token: "stale" }, code: "unauthorized", requests };
}

/** Makes one attempt, and returns `connected` or the reason for its failure. */
async function attempt(node, auth, transport) {
  if (transport !== "sse") return outcomeOf(createClient(node, auth, { transports: [transport] }));
  const response = await fetch(`${node.url}/events?${new URLSearchParams(auth)}`);
  if (!response.ok) return (await response.json()).error.code;
  if (response.headers.has("retry-after")) return (await response.text()).match(/"reason":"(\w+)"/)[1];
  await response.body.cancel();
  return "connected";
}

/** Abandons handshakes until one is rejected, and returns their number. */
async function exhaustFloodLimit(node) {
  for (let count = 0; count <= FLOOD_LIMIT; count++) {
    const response = await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`);
    await response.text();
    if (response.status === 429) return count;
  }
  return Infinity;
}

for (const [name, createLogins] of Object.entries({ JWT: jwtLogins, forward: forwardLogins })) {
  for (const size of [1, 3]) {
    check(`150 users connect although a fifth have a stale first token (${name}, cluster of ${size})`, async (defer) => {
      const { config, valid, stale, code } = await createLogins(defer);
      const nodes = await startCluster(defer, size, config, AUTO);
      const began = performance.now();
      await concurrently(150, async (index) => {
        const [node, transport] = [nodes[Math.floor(index / 3) % size], TRANSPORTS[index % 3]];
        if (index % 5 === 0) assert.equal(await attempt(node, stale, transport), code);
        assert.equal(await attempt(node, valid(`user${index}`), transport), "connected");
      });
      assert.ok(performance.now() - began < latencyLimit(10_000));
    });
  }

  check(`only failed and abandoned attempts count against the flood limit (${name})`, async (defer) => {
    const { config, valid, stale, code } = await createLogins(defer);
    const node = await startNode(defer, config, AUTO);
    for (const transport of TRANSPORTS) {
      await concurrently(11, async () => assert.equal(await attempt(node, stale, transport), code));
      await concurrently(11, async () => assert.equal(await attempt(node, {}, transport), "missing_credentials"));
      assert.equal(await attempt(node, valid("bob"), transport), "connected");
    }
    assert.equal(await exhaustFloodLimit(node), FLOOD_LIMIT - 66);
    assert.equal(await attempt(node, stale, "sse"), "rate_limited");
  });
}

check("repeated CONNECTs cannot multiply the application's requests", async (defer) => {
  const { config, stale, requests } = await forwardLogins(defer);
  const node = await startNode(defer, config, AUTO);
  const retryUntilClosed = () =>
    new Promise((resolve) => {
      const socket = new WebSocket(`ws://${node.addresses.public}/socket.io/?EIO=4&transport=websocket`);
      let wasOpen = false;
      socket.onopen = () => (wasOpen = true);
      socket.onmessage = () => socket.send(`40${JSON.stringify(stale)}`);
      socket.onclose = socket.onerror = () => resolve(wasOpen);
    });
  while (await retryUntilClosed()) assert.ok(requests.length <= FLOOD_LIMIT, `${requests.length} requests`);
  assert.equal(await exhaustFloodLimit(node), 0);
});

check("a connection that cancels its login is closed", async (defer) => {
  const { config, stale } = await forwardLogins(defer);
  const node = await startNode(defer, config, AUTO);
  const socket = new WebSocket(`ws://${node.addresses.public}/socket.io/?EIO=4&transport=websocket`);
  await once(socket, "message");
  for (const packet of [`40${JSON.stringify(stale)}`, "41"]) socket.send(packet);
  await once(socket, "close", 30_000);
});

check("guests and sessions share ten a minute, and further ones do not lock out users", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG + GUESTS, AUTO);
  const session = await node.session("ann");
  await concurrently(10, (index) => connectClient(node, index % 2 ? session : {}));
  const outcomes = await Promise.all([attempt(node, session, "websocket"), ...TRANSPORTS.map((it) => attempt(node, {}, it))]);
  assert.deepEqual(outcomes, ["rate_limited", "rate_limited", "xhr poll error", "rate_limited"]);
  await connectClient(node, hs256({ sub: "bob" }));
  assert.equal(await exhaustFloodLimit(node), FLOOD_LIMIT);
});

check("without token logins, the eleventh handshake is rejected", async (defer) => {
  assert.equal(await exhaustFloodLimit(await startNode(defer, GUESTS, AUTO)), 10);
});

await runChecks({ isSerial: true });
