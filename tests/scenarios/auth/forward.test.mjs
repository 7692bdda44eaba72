// Logins that the node checks by asking the application, and credentials in the connect hook.
// needs: nodes=2
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf, roomsOf, subscribe, tryLogin, userOf } from "../../clients/lib/clients.mjs";
import { allowAll, serveJson } from "../../clients/lib/json-server.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { createTempDir, spawnChild, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG, nowSeconds } from "../../clients/lib/tokens.mjs";

const PROJECTS = '[channels.project]\nrooms = ["project:{id}"]\nclass = "live"\nparams.id.claim = "projects"\n';
const FAST_RECHECK = 'recheck = "500ms"\ncache = "0s"\n';

const withCookie = (cookie) => ({ extraHeaders: { cookie } });

/** Starts a node and an application that responds with `app.respond()` and records the headers of its requests. */
async function startWithApplication(defer, settings = "") {
  const app = { requests: [], respond: () => [200, { id: 7, projects: ["a", "b"] }] };
  const url = await serveJson(defer, ({ headers }) => app.respond(app.requests.push(headers)));
  const node = await startNode(defer, `${PROJECTS}[auth.forward]\nurl = "${url}/api/me"\n${settings}`);
  return { app, node };
}

check("Django's session cookie logs in, and its logout closes the socket", async (defer) => {
  const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
  const options = { cwd: createTempDir("django-"), stdio: ["ignore", "pipe", "inherit"] };
  const django = spawnChild(path("../../../.tools/venv/bin/python"), ["-B", path("django_app.py")], options);
  defer(() => django.kill());
  const url = String(await once(django.stdout, "data", 40_000)).trim();
  const cookies = new Map();
  const cookieHeader = () => [...cookies].map((pair) => pair.join("=")).join("; ");
  const visit = async (route, form) => {
    const body = form && new URLSearchParams({ ...form, csrfmiddlewaretoken: cookies.get("csrftoken") });
    const response = await fetch(url + route, { method: form ? "POST" : "GET", body, headers: { cookie: cookieHeader() }, redirect: "manual" });
    for (const line of response.headers.getSetCookie()) cookies.set(...line.split(";")[0].split("="));
    return response.status;
  };
  const config = docExample("auth.md", "auth-forward").replace("http://127.0.0.1:8000", url);
  const node = await startNode(defer, `${config}${FAST_RECHECK}[channels.staff]\nrooms = ["staff"]\nclass = "live"\nrequire.groups = "staff"`);

  await visit("/accounts/login/");
  assert.equal(await visit("/accounts/login/", { username: "ann", password: "ann's password" }), 302);
  const loggedIn = withCookie(cookieHeader());
  const socket = await connectClient(node, {}, loggedIn);
  assert.equal(await userOf(node, socket), "1");
  assert.deepEqual(await subscribe(socket, "staff"), ["staff"]);
  const outcome = outcomeOf(socket);
  assert.equal(await visit("/accounts/logout/", {}), 302);
  assert.equal(await outcome, "login_expired");
  assert.equal(await tryLogin(node, {}, loggedIn), "!unauthorized");
});

check("401 and 403 reject for good, and other failures make the client retry", async (defer) => {
  const { app, node } = await startWithApplication(defer, 'cache = "0s"\nuser_claim = "user.id"\ntimeout = "2s"');
  for (const [response, expected] of [
    [[200, { user: { id: 7 } }], "7"],
    [[401, {}], "!unauthorized"],
    [[403, ""], "!unauthorized"],
    ...["null", "", "false", '""', "[]"].map((body) => [[200, body], "!unauthorized"]),
    [[204, ""], "!unauthorized"],
    [[200, { user: { id: 7 }, expires: Date.now() - 1000 }], "!unauthorized"],
    [[200, { user: { id: 7 }, expires: "tomorrow" }], "7"],
    [[200, { user: null }], "!unauthorized"],
    [[200, { user: { id: 7 }, expires: "2020-01-01T00:00:00Z" }], "!unauthorized"],
    [[302, "", { location: "/login" }], "!unavailable"],
    [[404, {}], "!unavailable"],
    [[500, {}], "!unavailable"],
    [[200, "<html>"], "!unavailable"],
    [[200, { user: { id: 7 }, padding: "x".repeat(70_000) }], "!unavailable"],
    [new Promise(() => {}), "!unavailable"],
  ]) {
    app.respond = () => response;
    assert.equal(await tryLogin(node, {}, withCookie("sid=secret-cookie")), expected, JSON.stringify(response).slice(0, 80));
  }
  assert.match(await node.metrics(), /auth_forward_requests_total\{outcome="failed"\} 6\n/);
  await until("the unreadable expiry is logged", () => node.log.includes("ignored the expiry of a login"));
  assert.ok(!node.log.includes("secret-cookie"));
  assert.match((await node.run(["doctor"])).stdout, /logins .*: its host is reachable/);
});

check("the application gets the listed cookies and foreign tokens, and nothing else", async (defer) => {
  const settings = `cookies = ["sid"]\nheaders = { host = "app.example" }\n${JWT_CONFIG}issuer = "own"`;
  const { app, node } = await startWithApplication(defer, settings);
  assert.equal(await tryLogin(node, {}, { extraHeaders: { cookie: "theme=dark; sid=1", "x-user": "root" } }), "7");
  assert.equal(await tryLogin(node, { token: "opaque" }), "7");
  assert.equal(await tryLogin(node, { token: "Token abc" }), "7");
  assert.equal(await tryLogin(node, { token: "a\r\nx-user: root" }), "!unauthorized");
  assert.equal(await tryLogin(node, hs256({ iss: "own", sub: "ann" })), "ann");
  assert.equal(await tryLogin(node, await node.session("bob"), withCookie("sid=2")), "bob");
  assert.equal(await tryLogin(node, {}, withCookie("theme=dark")), "!missing_credentials");
  assert.deepEqual(
    app.requests.map((headers) => [headers.host, headers.cookie, headers.authorization, headers["x-user"]]),
    [
      ["app.example", "sid=1", undefined, undefined],
      ["app.example", undefined, "Bearer opaque", undefined],
      ["app.example", undefined, "Token abc", undefined],
    ],
  );
});

check("a reconnect storm causes one request per login, and few at a time", async (defer) => {
  const { app, node } = await startWithApplication(defer, 'concurrency = 2\ncache = "1m"\ntimeout = "9s"');
  let release;
  const released = new Promise((resolve) => (release = resolve));
  app.respond = () => released.then(() => [200, { id: 7 }]);
  const sockets = Array.from({ length: 40 }, (_, index) => createClient(node, {}, withCookie(`sid=${index % 5}`)));
  const outcomes = Promise.all(sockets.map(outcomeOf));
  await until("all clients wait", () => app.requests.length >= 2 && sockets.every(({ io }) => io.engine.readyState === "open"));
  assert.equal(app.requests.length, 2);
  release();
  assert.deepEqual(new Set(await outcomes), new Set(["connected"]));
  await connectClient(node, {}, withCookie("sid=0"));
  assert.equal(app.requests.length, 5);
});

check("the wait in the queue does not count against the timeout", async (defer) => {
  const { app, node } = await startWithApplication(defer, "concurrency = 1");
  app.respond = () => sleep(200, [200, { id: 7 }]);
  await Promise.all(Array.from({ length: 20 }, (_, index) => connectClient(node, {}, withCookie(`sid=${index}`))));
  assert.equal(app.requests.length, 20);
});

check("a logout revokes a login that waits in the queue", async (defer) => {
  const { app, node } = await startWithApplication(defer, 'concurrency = 1\ntimeout = "30s"');
  const socket = await connectClient(node, { token: "first" });
  let release;
  const released = new Promise((resolve) => (release = resolve));
  app.respond = () => released.then(() => [200, { id: 8 }]);
  const sockets = [1, 2].map((id) => createClient(node, {}, withCookie(`sid=${id}`)));
  const outcomes = Promise.all(sockets.map(outcomeOf));
  await until("both wait", () => app.requests.length === 2 && sockets.every(({ io }) => io.engine.readyState === "open"));
  await subscribe(socket, "project");
  await node.api("DELETE", "/users/8/sessions");
  release();
  assert.ok(!(await outcomes).includes("connected"));
});

check("a shutdown does not wait for queued rechecks", async (defer) => {
  const { app, node } = await startWithApplication(defer, `${FAST_RECHECK}timeout = "1m"\n[drain]\nspread = "100ms"`);
  await connectClient(node, {}, withCookie("sid=1"));
  await new Promise((resolve) => (app.respond = () => new Promise(() => resolve())));
  await node.stop("SIGTERM");
  assert.equal(node.child.exitCode, 0);
});

check("Retry-After holds for one address after a 429, and for all after a 503", async (defer) => {
  const { app, node } = await startWithApplication(defer, 'cache = "0s"\n[http]\ntrusted_proxies = ["127.0.0.1"]');
  const loginFrom = (host) => tryLogin(node, {}, { extraHeaders: { cookie: "sid=1", "x-forwarded-for": `192.0.2.${host}` } });
  const failures = { 1: [429, {}, { "retry-after": "900" }], 3: [503, {}, { "retry-after": "2" }] };
  app.respond = (count) => failures[count] ?? [200, { id: 7 }];
  assert.deepEqual([await loginFrom(1), await loginFrom(1), await loginFrom(2)], ["!unavailable", "!unavailable", "7"]);
  const start = performance.now();
  assert.deepEqual([await loginFrom(3), await loginFrom(4)], ["!unavailable", "7"]);
  assert.ok(performance.now() - start >= 2000);
  assert.deepEqual(app.requests.map((headers) => headers["x-forwarded-for"]), [1, 2, 3, 4].map((host) => `192.0.2.${host}`));
});

check("forwarding headers cannot be forged, and a route that sets cookies causes a warning", async (defer) => {
  const { app, node } = await startWithApplication(defer);
  app.respond = () => [200, { id: 7 }, { "set-cookie": "sid=renewed; Max-Age=60" }];
  const sent = { "user-agent": "Browser/1", "x-forwarded-for": "192.0.2.1", "x-real-ip": "192.0.2.1", "x-forwarded-proto": "https" };
  await connectClient(node, { token: "opaque" }, { extraHeaders: sent });
  assert.deepEqual(Object.keys(sent).map((name) => app.requests[0][name]), ["Browser/1", "127.0.0.1", "127.0.0.1", "http"]);
  await until("the warning", () => node.log.includes("sets a cookie"));
});

check("a client whose token is rejected at a recheck recovers with its next one", async (defer) => {
  const { app, node } = await startWithApplication(defer, `${FAST_RECHECK}[channels.log]\nrooms = ["log"]\nclass = "recoverable"`);
  let token = "first";
  app.respond = () => [app.requests.at(-1).authorization === `Bearer ${token}` ? 200 : 401, { id: 7 }];
  const socket = await connectClient(node, (send) => send({ token }), { reconnection: true });
  await subscribe(socket, "log");
  token = "second";
  assert.equal(await outcomeOf(socket), "login_expired");
  await node.emit("log", "missed");
  await until("the missed event", () => socket.notes.includes("missed"));
});

check("an expired cookie hides no valid one, and does not reach the application", async (defer) => {
  const { app, node } = await startWithApplication(defer, `${JWT_CONFIG}cookie = "jwt"`);
  const [expired, valid] = [-1, 600].map((expiresIn) => `jwt=${hs256({ sub: "ann" }, { expiresIn }).token}`);
  for (const [other, expected] of [[valid, "ann"], ["sid=1", "7"], [expired, "!expired_token"]]) {
    assert.equal(await tryLogin(node, {}, withCookie(`${expired}; ${other}`)), expected);
  }
  assert.deepEqual(app.requests.map(({ cookie }) => cookie), ["sid=1"]);
});

check("a recheck applies new claims, and an outage disconnects nobody", async (defer) => {
  const { app, node } = await startWithApplication(defer, FAST_RECHECK);
  const socket = await connectClient(node, {}, withCookie("sid=1"));
  assert.deepEqual(await subscribe(socket, "project"), ["a", "b"]);
  app.respond = () => [503, {}];
  const before = app.requests.length;
  await until("two failed checks", () => app.requests.length > before + 2);
  assert.deepEqual(await roomsOf(node, socket), ["project:a", "project:b"]);
  app.respond = () => [200, { id: 7, projects: ["b"] }];
  await until("the room is left", async () => String(await roomsOf(node, socket)) === "project:b");
  app.respond = () => [200, { id: 8 }];
  assert.equal((await once(socket, "disconnect"))[0], "io server disconnect");
});

check("the transport closes when the login expires, or after the grace period", async (defer) => {
  for (const [settings, first] of [
    ["", () => ({ id: 7, expires: nowSeconds() + 3 })],
    [`${FAST_RECHECK}grace = "2s"`, () => ({ id: 7 })],
  ]) {
    const { app, node } = await startWithApplication(defer, settings);
    app.respond = (count) => (count === 1 ? [200, first()] : [503, {}]);
    assert.equal(await outcomeOf(await connectClient(node, {}, withCookie("sid=1"))), "login_expired");
  }
});

check("a logout at the node does not wait for the recheck or the cache", async (defer) => {
  const { app, node } = await startWithApplication(defer, 'cache = "1m"');
  const socket = await connectClient(node, {}, withCookie("sid=1"));
  const disconnect = once(socket, "disconnect");
  app.respond = () => [401, {}];
  await node.api("DELETE", "/users/7/sessions");
  assert.equal((await disconnect)[0], "io server disconnect");
  assert.equal(await tryLogin(node, {}, withCookie("sid=1")), "!unauthorized");
});

check("only a connect hook that opts in sees credentials", async (defer) => {
  const seen = {};
  const url = await serveJson(defer, (request, body) => {
    seen[request.url] = JSON.parse(body).events[0].args[0];
    return [200, allowAll(body)];
  });
  const hook = (path) => `[[hooks]]\nurl = "${url}${path}"\nevents = ["connect"]\nsecret = "the secret of a hook in a test"\n`;
  const node = await startNode(defer, `${JWT_CONFIG}${hook("/plain")}${hook("/all")}include_auth = true\ninclude_headers = ["Cookie", "x-device"]`);
  const auth = { ...hs256({ sub: "ann" }, { noTimestamp: true }), tab: 3 };
  await connectClient(node, auth, { extraHeaders: { cookie: "a=b", "x-device": "phone", "x-other": "1" } });
  const plain = { recovered: false, transport: "websocket", ip: "127.0.0.1" };
  const headers = { cookie: "a=b", "x-device": "phone" };
  assert.deepEqual(seen, { "/plain": plain, "/all": { ...plain, auth, claims: { sub: "ann" }, headers } });
});

check("forward_host keeps the tenants' logins apart, also in rechecks", async (defer) => {
  const at = (host) => ({ extraHeaders: { cookie: "sid=1", host, "x-forwarded-host": "forged" } });
  const { app, node } = await startWithApplication(defer, 'forward_host = true\nrecheck = "3s"\ncache = "2s"');
  const hosts = ["acme.app.example", "beta.app.example:8443"];
  for (const host of hosts) await connectClient(node, {}, at(host));
  const forwarded = () => app.requests.map((it) => it["x-forwarded-host"]);
  assert.deepEqual(new Set(forwarded()), new Set(hosts));
  await until("the rechecks", () => hosts.every((it) => forwarded().slice(2).includes(it)));

  const plain = await startWithApplication(defer);
  await connectClient(plain.node, {}, at(hosts[0]));
  assert.equal(plain.app.requests[0]["x-forwarded-host"], undefined);
});

await runChecks();
