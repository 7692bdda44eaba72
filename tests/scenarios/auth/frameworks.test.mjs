// Real login frameworks, with the settings and the code of docs/frameworks.md. Each application cites its framework's source.
// Sessions last days. The test advances the clocks of the application and the browser, so nothing expires because the machine is slow.
// needs: cores=1, nodes=3
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { createClient, reconnect, subscribe, tryLogin, userOf } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, createTempDir, spawnChild, startCluster } from "../../clients/lib/node.mjs";
import { Browser, ORIGIN } from "./frameworks/browser.mjs";

const DAY_S = 86_400;
const TIMEOUT_MS = 40_000;
const RENEWAL_WARNING = /WARN.*auth\.forward sets a cookie/;
// Continues the manual's [auth.forward].
const SETTINGS = `recheck = "500ms"
cache = "0s"
[http]
origins = ["${ORIGIN}"]
trusted_proxies = ["127.0.0.1"]
[channels.inbox]
rooms = ["inbox:{user}"]
class = "recoverable"
`;

const example = (name) => docExample("frameworks.md", `framework-${name}`);
const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

const BETTER_AUTH = {
  script: "frameworks/better-auth.mjs",
  config: example("better-auth"),
  env: { MANUAL_CODE: example("better-auth-app") },
  lifetimeDays: 7,
  async logIn(browser) {
    await browser.post("/api/auth/sign-up/email", { name: "Ann", email: "ann@app.example", password: "ann's password" });
    assert.ok(browser.cookies.has("__Secure-better-auth.session_token"));
  },
  currentUser: async (browser) => (await browser.get("/api/auth/get-session"))?.user.id,
  logOut: (browser) => browser.post("/api/auth/sign-out"),
};

const AUTHJS = {
  script: "frameworks/authjs.mjs",
  config: example("authjs"),
  env: { MANUAL_CODE: example("authjs-app"), AUTH_TRUST_HOST: "true" },
  lifetimeDays: 30,
  isSessionInCookie: true,
  async logIn(browser) {
    await browser.post("/auth/callback/credentials", { ...(await browser.get("/auth/csrf")), name: "Ann ".repeat(1000) });
    assert.ok(browser.cookies.has("__Secure-authjs.session-token.1"), "the long name splits the cookie");
  },
  currentUser: async (browser) => (await browser.get("/auth/session"))?.user.id,
  logOut: async (browser) => browser.post("/auth/signout", await browser.get("/auth/csrf")),
};

const PASSPORT = {
  script: "frameworks/passport.mjs",
  config: example("passport"),
  env: { MANUAL_CODE: example("passport-app") },
  lifetimeDays: 1,
  logIn: (browser) => browser.post("/login", { username: "ann", password: "ann's password" }),
  currentUser: fetchUserId,
  logOut: (browser) => browser.post("/logout"),
};

const FLASK = {
  script: "frameworks/flask_app.py",
  config: example("flask"),
  env: { MANUAL_CODE: example("flask-app") },
  lifetimeDays: 31,
  isSessionInCookie: true,
  logIn: (browser) => browser.post("/login", { permanent: true }),
  currentUser: fetchUserId,
  logOut: (browser) => browser.post("/logout"),
};

// By default, Django does not renew an unchanged session: django/contrib/sessions/middleware.py.
const DJANGO = {
  script: "django_app.py",
  config: example("django"),
  async logIn(browser) {
    await browser.request("/accounts/login/");
    await submitDjangoForm(browser, "/accounts/login/", { username: "ann", password: "ann's password" });
  },
  currentUser: fetchUserId,
  logOut: (browser) => submitDjangoForm(browser, "/accounts/logout/"),
};

async function fetchUserId(browser) {
  return String((await browser.get("/api/me")).id);
}

function submitDjangoForm(browser, route, fields) {
  const body = new URLSearchParams({ ...fields, csrfmiddlewaretoken: browser.cookies.get("csrftoken") });
  return browser.request(route, { method: "POST", body, headers: { origin: browser.url } });
}

/** Starts an application in production mode, and returns its URL. */
async function startApplication(defer, { script, env }) {
  const program = script.endsWith(".py") ? path("../../../.tools/venv/bin/python") : process.execPath;
  const child = spawnChild(program, [path(script)], {
    cwd: createTempDir("app-"),
    env: { PATH: process.env.PATH, NODE_ENV: "production", ORIGIN, TIDINGS_API_KEY: API_KEY, ...env },
  });
  defer(() => child.kill());
  let log = "";
  child.stderr.on("data", (chunk) => (log += chunk));
  return String(await once(child.stdout, "data", TIMEOUT_MS).catch(() => assert.fail(`${script} did not start: ${log}`))).trim();
}

/** An application, its nodes, and a browser with a socket at the first node. */
class Site {
  #sent = [];

  static async start(defer, framework, size = 1) {
    const url = await startApplication(defer, framework);
    const config = framework.config.replace(/http:\/\/127\.0\.0\.1:\d+/, url) + SETTINGS;
    const nodes = await startCluster(defer, size, config);
    return Object.assign(new Site(), { framework, nodes, node: nodes[0], browser: new Browser(url), control: new Browser(url) });
  }

  async connect() {
    await this.framework.logIn(this.browser);
    this.user = await this.framework.currentUser(this.browser);
    this.socket = this.#client(this.node);
    await this.#waitUntilConnected(this.socket);
    assert.equal(await userOf(this.node, this.socket), this.user);
    await subscribe(this.socket, "inbox");
    await this.#emit("connected");
    await this.#expectAllNotes();
  }

  /** Outlives the first cookie. The node checks the session first when its renewal is due. */
  async renew() {
    await this.passLifetimes(0.6);
    await this.waitForRecheck();
    assert.equal(await this.framework.currentUser(this.browser), this.user);
    await this.passLifetimes(0.6);
    await this.#emit("renewed");
    await this.waitForRecheck();
    assert.equal(await this.framework.currentUser(this.browser), this.user, "the browser's cookie was renewed");
    await this.#expectAllNotes();
    assert.deepEqual(this.socket.closes, this.framework.isSessionInCookie ? ["login_expired"] : []);
  }

  async restartNode() {
    // The node's port changes, and another test may get the old one.
    this.socket.io.reconnection(false);
    await this.node.restart("SIGTERM");
    assert.ok(this.socket.active);
    await this.#emit("restarted");
    this.socket.io.reconnection(true);
    this.socket.io.opts.extraHeaders = this.browser.headers;
    reconnect(this.node, this.socket);
    await this.#waitUntilConnected(this.socket);
    assert.ok(this.socket.recovered, this.nodes.map(({ log }) => log).join("\n"));
    await this.#expectAllNotes();
  }

  /** Logs out with a socket on every node. */
  async logOut() {
    const sockets = [this.socket, ...this.nodes.slice(1).map((node) => this.#client(node))];
    await Promise.all(sockets.map((socket) => this.#waitUntilConnected(socket)));
    const { isSessionInCookie } = this.framework;
    if (isSessionInCookie) await this.control.post("/test/environment", { TIDINGS_URL: this.nodes.at(-1).privateUrl });
    const copy = this.browser.headers;
    await this.framework.logOut(this.browser);
    await until("the clients have given up", () => sockets.every(({ active }) => !active), TIMEOUT_MS);
    for (const { closes } of sockets) assert.equal(closes.at(-1), isSessionInCookie ? "io server disconnect" : "login_expired");
    assert.match(await this.tryLogin(), /^!(unauthorized|missing_credentials)$/);
    assert.equal(await this.tryLogin(copy), isSessionInCookie ? this.user : "!unauthorized");
  }

  tryLogin(headers) {
    return tryLogin(this.node, {}, { extraHeaders: { ...this.browser.headers, ...headers } });
  }

  async passLifetimes(count) {
    const seconds = Math.round(count * this.framework.lifetimeDays * DAY_S);
    this.browser.now += seconds * 1000;
    await this.control.post("/test/clock", { seconds });
  }

  /** Waits for two accepted checks, because the first may have begun before the call. */
  async waitForRecheck() {
    const accepted = async () => Number((await this.node.metrics()).match(/auth_forward_requests_total\{outcome="accepted"\} (\d+)/)[1]);
    const before = await accepted();
    await until("the login is accepted again", async () => (await accepted()) >= before + 2, TIMEOUT_MS);
  }

  /** Creates a client that reconnects with the browser's current cookies. `socket.closes` collects the reasons. */
  #client(node) {
    const socket = createClient(node, {}, { extraHeaders: this.browser.headers, reconnection: true, reconnectionDelay: 100 });
    socket.io.on("reconnect_attempt", () => (socket.io.opts.extraHeaders = this.browser.headers));
    socket.closes = [];
    socket.on("connect", () => {
      socket.once("disconnect", (reason, details) => socket.closes.push(details?.context?.reason?.toString() ?? reason));
    });
    return socket;
  }

  async #waitUntilConnected(socket) {
    await until("the client is accepted or rejected", () => socket.connected || !socket.active, TIMEOUT_MS);
    assert.ok(socket.connected, this.node.log);
  }

  #emit(note) {
    this.#sent.push(note);
    return this.nodes.at(-1).emit(`inbox:${this.user}`, note);
  }

  async #expectAllNotes() {
    await until(`"${this.#sent.at(-1)}" arrives`, () => this.socket.notes.length >= this.#sent.length, TIMEOUT_MS);
    assert.deepEqual(this.socket.notes, this.#sent);
  }
}

check("Better Auth: connect, rate limit, renewal, restart, logout", async (defer) => {
  const site = await Site.start(defer, BETTER_AUTH);
  await site.connect();
  for (let count = 0; count <= 100; count++) assert.equal(await BETTER_AUTH.currentUser(site.browser), site.user);
  await site.renew();
  await site.restartNode();
  await site.logOut();
  assert.doesNotMatch(site.node.log, RENEWAL_WARNING);
});

for (const [name, framework, size] of [
  ["Auth.js on three nodes", AUTHJS, 3],
  ["Passport", PASSPORT, 1],
  ["Flask-Login", FLASK, 1],
]) {
  check(`${name}: connect, renewal, restart, logout`, async (defer) => {
    const site = await Site.start(defer, framework, size);
    await site.connect();
    await site.renew();
    await site.restartNode();
    await site.logOut();
    assert.match(site.node.log, RENEWAL_WARNING);
  });
}

check("Django: connect, restart, logout", async (defer) => {
  const site = await Site.start(defer, DJANGO);
  await site.connect();
  await site.restartNode();
  await site.logOut();
});

check("rechecks keep Passport's session alive after its cookie has expired", async (defer) => {
  const site = await Site.start(defer, PASSPORT);
  await site.connect();
  while (site.browser.cookies.size > 0) {
    await site.passLifetimes(0.6);
    await site.waitForRecheck();
  }
  assert.deepEqual(site.socket.closes, []);
});

check("Flask-Login's strong session protection sees the client's address and browser", async (defer) => {
  const site = await Site.start(defer, { ...FLASK, env: { ...FLASK.env, FLASK_SESSION_PROTECTION: "strong" } });
  await site.browser.post("/login", { permanent: false });
  assert.equal(await site.tryLogin(), "7");
  assert.equal(await site.tryLogin({ "x-forwarded-for": "203.0.113.8" }), "!unauthorized");
  assert.equal(await site.tryLogin({ "user-agent": "Another browser" }), "!unauthorized");
});

await runChecks();
