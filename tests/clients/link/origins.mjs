// Origin checks at the application's port:
//   node link/origins.mjs CASE PRIVATE_URL PUBLIC_URL SESSION_ID
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer, get, request } from "node:http";
import { io as connect } from "socket.io-client";
import { installed } from "./installed.mjs";

const { Server } = await installed();
const [name, tidings, direct, sessionId] = process.argv.slice(2);
const signature = createHmac("sha256", process.env.SESSION_SECRET).update(sessionId).digest("base64").replace(/=+$/, "");
const cookie = `connect.sid=${encodeURIComponent(`s:${sessionId}.${signature}`)}`;
const FRIEND = "https://friend.example";
const STRANGER = "https://stranger.example";
const PAGE = "https://app.example";
const HANDSHAKE = "/socket.io/?EIO=4&transport=polling";

/** The headers with which the application's own page arrives through common proxies. */
const OWN_PAGES = {
  "nginx or HAProxy without X-Forwarded-Proto": { origin: PAGE, host: "app.example" },
  "a default port in Host": { origin: PAGE, host: "app.example:443" },
  Traefik: { origin: PAGE, host: "app.example", "x-forwarded-proto": "wss" },
  "Traefik without TLS": { origin: "http://app.example", host: "app.example", "x-forwarded-proto": "ws" },
  "X-Forwarded-Host": { origin: PAGE, host: "upstream", "x-forwarded-host": "app.example" },
  Forwarded: { origin: PAGE, host: "upstream", forwarded: 'proto=https;host="app.example"' },
  "Vite with changeOrigin": { origin: "http://localhost:5173", "sec-fetch-site": "same-origin" },
  "no Origin": {},
};
const DOWNGRADED_PAGE = { origin: "http://app.example", host: "app.example", "x-forwarded-proto": "wss" };

async function withApplication(options, check) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const io = new Server(server, { tidings, ...options });
  await once(io.engine, "linked");
  await check(`http://127.0.0.1:${server.address().port}`, io);
  await io.close();
}

async function send(url, headers, body) {
  const sent = request(url, { headers, method: body ? "POST" : "GET" }).end(body);
  const [response] = await once(sent, "response");
  const text = Buffer.concat(await response.toArray()).toString();
  return { ok: response.statusCode === 200, headers: response.headers, text };
}

const handshake = (url, headers) => send(url + HANDSHAKE, headers);

/** Polls without socket.io-client, which would replace the Host header. */
async function isAdmittedByPolling(url, headers) {
  const { origin: server, pathname: namespace } = new URL(url);
  const opened = await handshake(server, headers);
  if (!opened.ok) return false;
  const session = `${server}${HANDSHAKE}&sid=${JSON.parse(opened.text.slice(1)).sid}`;
  assert.ok((await send(session, headers, `40${namespace},`)).ok);
  const reply = await send(session, headers);
  await send(session, headers, "1");
  return reply.text.startsWith("40");
}

async function isAdmittedByWebSocket(url, extraHeaders) {
  const client = connect(url, { transports: ["websocket"], extraHeaders, forceNew: true, reconnection: false });
  const result = await new Promise((resolve) => {
    client.once("connect", () => resolve(true)).once("connect_error", () => resolve(false));
  });
  client.close();
  return result;
}

async function assertAdmission(url, headers, expected, label = JSON.stringify(headers)) {
  assert.equal(await isAdmittedByPolling(url, headers), expected, `${label} by polling`);
  assert.equal(await isAdmittedByWebSocket(url, headers), expected, `${label} by WebSocket`);
}

async function assertOwnPagesAdmitted(url, extra = {}) {
  for (const [proxy, headers] of Object.entries(OWN_PAGES)) {
    await assertAdmission(url, { ...headers, ...extra }, true, proxy);
  }
}

/** Opens a connection without an origin, and returns whether `origin` may upgrade it. */
async function mayUpgrade(url, origin) {
  const { sid } = JSON.parse((await handshake(url, {})).text.slice(1));
  const upgrade = get(`${url}/socket.io/?EIO=4&transport=websocket&sid=${sid}`, {
    headers: {
      origin,
      connection: "Upgrade",
      upgrade: "websocket",
      "sec-websocket-version": "13",
      "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
    },
  });
  const response = await new Promise((resolve) => upgrade.on("upgrade", resolve).on("response", resolve));
  response.socket.destroy();
  return response.statusCode === 101;
}

async function assertOnlyFriendAdmitted(url) {
  await assertAdmission(url, { origin: FRIEND }, true);
  await assertAdmission(url, { origin: STRANGER }, false);
  assert.deepEqual([await mayUpgrade(url, FRIEND), await mayUpgrade(url, STRANGER)], [true, false]);
  assert.equal((await handshake(url, { origin: FRIEND })).headers["access-control-allow-origin"], FRIEND);
}

const cases = {
  async unconfigured() {
    await withApplication({}, async (url, io) => {
      await assertOwnPagesAdmitted(url);
      const connection = once(io, "connection");
      await assertAdmission(url, { origin: STRANGER, cookie }, true);
      const [{ handshake: seen }] = await connection;
      assert.deepEqual([seen.headers.origin, seen.headers.cookie], [STRANGER, cookie]);
      const { headers } = await handshake(url, { origin: STRANGER });
      assert.deepEqual(Object.keys(headers).filter((header) => /^access-control|^vary/.test(header)), []);

      // The node serves /news itself, and reads the cookie for it.
      await assertOwnPagesAdmitted(`${url}/news`, { cookie });
      await assertAdmission(`${url}/news`, { origin: STRANGER, cookie }, false);

      const forged = { "tidings-origin": direct, "tidings-origin-check": "own", "tidings-server": "x" };
      await assertAdmission(direct, { origin: STRANGER, ...forged }, false);
      await assertAdmission(`${url}/news`, { origin: STRANGER, cookie, ...forged }, false);
    });
  },

  async cors() {
    const forms = [
      { origin: FRIEND },
      { origin: [FRIEND] },
      { origin: /friend\.example$/ },
      { origin: (origin, done) => done(null, origin === FRIEND) },
      ({ headers }, done) => done(null, { origin: headers.origin === FRIEND }),
    ];
    for (const cors of forms) await withApplication({ cors }, assertOnlyFriendAdmitted);
    await withApplication({ cors: { origin: false } }, async (url) => {
      await assertOwnPagesAdmitted(url);
      await assertAdmission(url, DOWNGRADED_PAGE, false);
    });
    for (const cors of [{}, { origin: "*" }, { origin: true }]) {
      await withApplication({ cors }, (url) => assertAdmission(url, { origin: STRANGER }, true));
    }
  },

  // The node lists FRIEND in http.origins.
  async listed() {
    await withApplication({}, async (url) => {
      await assertOnlyFriendAdmitted(url);
      await assertOwnPagesAdmitted(url);
    });
  },

  // The node requires a session in linked namespaces, too.
  async session() {
    await withApplication({}, async (url) => {
      await assertOwnPagesAdmitted(url, { cookie });
      await assertAdmission(url, { origin: STRANGER, cookie }, false);
      await assertAdmission(url, { ...DOWNGRADED_PAGE, cookie }, false);
    });
    await withApplication({ cors: { origin: FRIEND } }, (url) => assertAdmission(url, { origin: FRIEND, cookie }, true));
    for (const origin of ["*", true]) {
      await withApplication({ cors: { origin, credentials: true } }, async (url) => {
        await assertAdmission(url, { origin: url, cookie }, true);
        await assertAdmission(url, { origin: STRANGER, cookie, "x-forwarded-host": "stranger.example" }, false);
      });
    }
  },
};

await cases[name]();
process.exit(0);
