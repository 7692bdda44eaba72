// The node's outgoing requests: proxies, certificates, redirects, compression and backoff.
// The variables follow the section ENVIRONMENT of curl(1), and the tunnel RFC 9110, 9.3.6.
// needs: nodes=2
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import { text } from "node:stream/consumers";
import { gzipSync } from "node:zlib";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, tryLogin } from "../../clients/lib/clients.mjs";
import { allowAll, serveJson } from "../../clients/lib/json-server.mjs";
import { createTempDir, Node, startNode } from "../../clients/lib/node.mjs";
import { createKey, hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const directory = createTempDir("tls-");
for (const options of [
  "-subj /CN=ca -keyout ca.key -out ca.pem",
  "-subj /CN=other -keyout other.key -out other.pem",
  "-subj /CN=id -keyout id.key -out id.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=DNS:id.shop.test,DNS:localhost,IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
]) {
  const args = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 ${options}`.split(" ");
  execFileSync("openssl", args, { cwd: directory, stdio: "pipe" });
}
const TLS = { key: readFileSync(`${directory}/id.key`), cert: readFileSync(`${directory}/id.pem`) };
const SSL_CERT_FILE = `${directory}/ca.pem`;
const key = createKey("ES256", "one");

async function listen(defer, server) {
  defer(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server.address().port;
}

/** Serves a compressed document that is both a key set and a user, or the redirect in the query. */
function respond(request, response) {
  const query = new URL(request.url, "http://base").searchParams;
  if (query.has("to")) return response.writeHead(302, { location: query.get("to") || request.url }).end();
  if (request.method === "POST") return text(request).then((body) => response.end(JSON.stringify(allowAll(body))));
  if (query.has("strict") && !request.headers.accept.includes("jwk-set+json")) return response.writeHead(406).end();
  const body = JSON.stringify({ keys: [key.jwk], id: "ann" }) + " ".repeat(query.get("padding"));
  response.writeHead(200, { "content-encoding": "gzip" }).end(gzipSync(body));
}

/** Starts a proxy that leads to loopback, whatever the host. `requests` lists what it was asked for. */
async function startProxy(defer) {
  const requests = [];
  const server = http.createServer(respond).on("request", (request) => requests.push(request));
  server.on("connect", (request, socket) => {
    requests.push(request);
    const upstream = net.connect(request.url.split(":")[1], "127.0.0.1").on("error", () => {});
    socket.on("error", () => {}).write("HTTP/1.1 200 OK\r\n\r\n");
    socket.pipe(upstream).pipe(socket);
  });
  const address = `127.0.0.1:${await listen(defer, server)}`;
  return { requests, address, url: `http://${address}` };
}

/** Returns the output of `tidings token check` for a key set at `url`. */
async function checkToken(defer, url, env, settings = "") {
  const node = new Node(defer, `[auth.jwt]\nissuer = "id"\naudience = "shop"\njwks_url = "${url}"\n${settings}`, { env });
  const { token } = await key.sign({ iss: "id", aud: "shop", sub: "ann" });
  const { stdout, stderr } = await node.run(["token", "check"], token);
  return stdout + stderr;
}

const hookSettings = (url, event) => `[[hooks]]\nurl = "${url}"\nevents = ["${event}"]\nsecret = "the secret of a hook in a test"\n`;

check("key sets come through the environment's proxy", async (defer) => {
  const [proxy, port] = [await startProxy(defer), await listen(defer, https.createServer(TLS, respond))];
  const basic = (login) => `Basic ${btoa(login)}`;
  for (const [env, authorization] of [
    [{ HTTPS_PROXY: proxy.url, https_proxy: "" }],
    [{ https_proxy: proxy.address, NO_PROXY: "op.test, 10.0.0.0/8" }],
    [{ ALL_PROXY: proxy.url }],
    // auth0/node-jwks-rsa#144, pnpm/pnpm#3370 and guzzle/guzzle#2169.
    [{ HTTPS_PROXY: `http://@${proxy.address}` }],
    [{ HTTPS_PROXY: `http://ann:a%21%2A_%23%26%3F@${proxy.address}` }, basic("ann:a!*_#&?")],
    [{ HTTPS_PROXY: `http://ann:p@ss@${proxy.address}` }, basic("ann:p@ss")],
  ]) {
    assert.match(await checkToken(defer, `https://id.shop.test:${port}/`, { SSL_CERT_FILE, ...env }), /accepted/);
    const seen = proxy.requests.splice(0).map((it) => [it.url, it.headers["proxy-authorization"]]);
    assert.deepEqual(seen, [[`id.shop.test:${port}`, authorization]], JSON.stringify(env));
  }
  assert.match(await checkToken(defer, "http://id.shop.test/", { HTTP_PROXY: proxy.url }), /accepted/);
});

check("loopback and NO_PROXY bypass the proxy, unless a setting names it", async (defer) => {
  const [proxy, port] = [await startProxy(defer), await listen(defer, https.createServer(TLS, respond))];
  const env = { SSL_CERT_FILE, HTTPS_PROXY: proxy.url };
  for (const host of ["localhost", "127.0.0.1"]) assert.match(await checkToken(defer, `https://${host}:${port}/`, env), /accepted/);
  await Promise.all(
    ["*", "shop.test", "a.test, .SHOP.test", "a.test *.shop.test"].map(async (NO_PROXY) => {
      assert.match(await checkToken(defer, `https://id.shop.test:${port}/`, { ...env, NO_PROXY }), /unavailable/, NO_PROXY);
    }),
  );
  assert.equal(proxy.requests.length, 0);
  assert.match(await checkToken(defer, `https://localhost:${port}/`, { SSL_CERT_FILE }, `proxy = "${proxy.url}"`), /accepted/);
  assert.equal(proxy.requests.length, 1);
});

check("hooks and forward auth use only the proxy in their settings", async (defer) => {
  const proxy = await startProxy(defer);
  const config = (more) => `${JWT_CONFIG}[auth.forward]\nurl = "http://app.test/me"\n${more}${hookSettings("http://app.test/hook", "connect")}${more}`;
  const direct = await startNode(defer, config('timeout = "500ms"\n'), { env: { HTTP_PROXY: proxy.url, ALL_PROXY: proxy.url } });
  for (const auth of [{ token: "opaque" }, hs256({ sub: "ann" })]) assert.equal(await tryLogin(direct, auth), "!unavailable");
  const proxied = await startNode(defer, config(`proxy = "http://ann:hunter2@${proxy.address}"\n`));
  assert.equal(await tryLogin(proxied, { token: "opaque" }), "ann");
  assert.deepEqual(proxy.requests.map((it) => it.url), ["http://app.test/me", "http://app.test/hook"]);
  const doctor = await proxied.run(["doctor"]);
  assert.match(doctor.stdout, /app.test\/me: its proxy is reachable/);
  assert.doesNotMatch(proxied.log + JSON.stringify([doctor, await proxied.run(["check"])]), /hunter2/);
});

check("ca excludes the system's certificates", async (defer) => {
  const url = `https://127.0.0.1:${await listen(defer, https.createServer(TLS, respond))}/?strict`;
  assert.match(await checkToken(defer, url, {}), /UnknownIssuer/);
  assert.match(await checkToken(defer, url, { SSL_CERT_DIR: directory }), /accepted/);
  assert.match(await checkToken(defer, url, { SSL_CERT_FILE }, `ca = "${directory}/other.pem"`), /UnknownIssuer/);
});

check("key sets follow redirects, but not to HTTP, and have a size limit", async (defer) => {
  const secure = `https://127.0.0.1:${await listen(defer, https.createServer(TLS, respond))}`;
  const plain = `http://127.0.0.1:${await listen(defer, http.createServer(respond))}`;
  for (const [url, expected] of [
    [`${secure}/?to=/keys`, /accepted/],
    [`${plain}/?to=${secure}`, /accepted/],
    [`${secure}/?to=${plain}`, /from HTTPS to HTTP/],
    [`${plain}/?to=${secure}/?to=${plain}`, /from HTTPS to HTTP/],
    [`${secure}/?to=`, /too many redirects/],
    [`${secure}/?padding=2000000`, /length limit/],
  ]) {
    const output = await checkToken(defer, url, { SSL_CERT_FILE });
    assert.match(output, expected, `${url}: ${output}`);
  }
});

// traefik/traefik#6229.
check("checks of logins reuse their connections", async (defer) => {
  let connections = 0;
  const port = await listen(defer, http.createServer(respond).on("connection", () => connections++));
  const node = await startNode(defer, `[auth.forward]\nurl = "http://127.0.0.1:${port}/"`);
  for (let index = 0; index < 20; index++) assert.equal(await tryLogin(node, { token: `t${index}` }), "ann");
  assert.ok(connections <= 3, `${connections} connections`);
});

/** Starts a node whose hook for `save` responds with `hook.response`, and records the requests' times. */
async function startWithHook(defer, response) {
  const hook = { response, times: [] };
  const url = await serveJson(defer, () => hook.times.push(Date.now()) && hook.response);
  return [await startNode(defer, JWT_CONFIG + hookSettings(url, "save")), hook];
}

const isSaved = async (socket) => (await socket.emitWithAck("save"))?.ok !== false;

check("a failing hook gets probes instead of every client's retries", async (defer) => {
  const [node, hook] = await startWithHook(defer, [503, {}]);
  const sockets = await Promise.all(Array.from({ length: 100 }, (_, index) => connectClient(node, hs256({ sub: `u${index}` }))));
  assert.equal(await isSaved(sockets[0]), false);
  const [earlier, start] = [hook.times.length, Date.now()];
  assert.ok(!(await Promise.all(sockets.map(isSaved))).includes(true));
  const requests = hook.times.length - earlier;
  assert.ok(requests > 0 && requests < 20 + (Date.now() - start) / 1000, `${requests} requests`);
  hook.response = [200, {}];
  assert.ok(!(await Promise.all(sockets.map(isSaved))).includes(false));
});

check("a hook's Retry-After holds for later events too", async (defer) => {
  const [node, hook] = await startWithHook(defer, [429, {}, { "retry-after": "4" }]);
  const socket = await connectClient(node, hs256({ sub: "ann" }));
  assert.equal(await isSaved(socket), false);
  hook.response = [200, {}];
  await until("the hook is used again", () => isSaved(socket));
  assert.ok(hook.times[1] - hook.times[0] >= 3990, String(hook.times));
});

// This process is also the issuer, which must respond within 5 s. A check with 100 clients would delay it.
await runChecks({ isSerial: true });
