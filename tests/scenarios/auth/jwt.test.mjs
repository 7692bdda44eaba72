// Logins with tokens: where clients put them, what is rejected, expiry and logout.
// needs: nodes=3
import assert from "node:assert/strict";
import { createHmac, generateKeyPairSync, sign } from "node:crypto";
import { symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { EncryptJWT, SignJWT } from "jose";
import { check, collect, latencyLimit, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, reconnect, roomsOf, subscribe, takeOffline, tryLogin, userOf } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { Node, spawnChild, startCluster, startNode } from "../../clients/lib/node.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { createKey, hs256, JWT_CONFIG, nowSeconds, SECRET, startIssuer } from "../../clients/lib/tokens.mjs";

const PROJECTS = '[channels.project]\nrooms = ["project:{id}"]\nclass = "recoverable"\nparams.id.claim = "projects"\n';
const ANN = { sub: "ann", projects: ["a", "b"] };

const encode = (part) => Buffer.from(typeof part === "string" || Buffer.isBuffer(part) ? part : JSON.stringify(part)).toString("base64url");

/** Builds a token that libraries refuse to make. */
function assemble(header, claims, signBytes = (bytes) => createHmac("sha256", SECRET).update(bytes).digest()) {
  const signed = `${encode(header)}.${encode(claims)}`;
  return { token: `${signed}.${encode(signBytes(Buffer.from(signed)))}` };
}

check("the manual's ten lines give member-only rooms, and its client gets their events", async (defer) => {
  const config = docExample("auth.md", "auth-own-token");
  assert.ok(config.trim().split("\n").length <= 10);
  const node = await startNode(defer, config, { files: { "jwt.secret": `${SECRET}\n` } });
  const stranger = await connectClient(node, hs256({ id: 8, projects: ["gemini"] }));
  assert.equal(await subscribe(stranger, "project", { id: "apollo" }), "forbidden");

  // The first token has expired, as on a device that wakes up.
  const tokens = [-60, 60].map((expiresIn) => hs256({ id: 7, projects: ["apollo"] }, { expiresIn }).token);
  const app = `const tokens = ${JSON.stringify(tokens)};
    export const NODE = "${node.url}", getToken = async () => tokens.shift();`;
  const files = { "app.js": app, "client.js": docExample("auth.md", "auth-client"), "package.json": '{"type": "module"}' };
  for (const [name, content] of Object.entries(files)) writeFileSync(join(node.home, name), content);
  symlinkSync(fileURLToPath(new URL("../../node_modules", import.meta.url)), join(node.home, "node_modules"));
  const client = spawnChild("node", ["client.js"], { cwd: node.home, stdio: ["ignore", "pipe", "inherit"] });
  defer(() => client.kill());
  const members = () => node.api("GET", "/rooms/project:apollo/presence");
  await until("the client has subscribed", async () => (await members()).users[0]?.userId === "7", 30_000);
  const printed = once(client.stdout, "data");
  await node.emit("project:apollo", { id: 1 }, "task:changed");
  assert.equal(String(await printed), "changed 1\n");
});

check("a token is accepted from auth, the header and a cookie, beside sessions", async (defer) => {
  const node = await startNode(defer, `${JWT_CONFIG}cookie = "access_token"\n`);
  const { token } = hs256({ sub: "ann" });
  for (const transport of ["polling", "websocket"]) {
    const login = (auth, extraHeaders) => tryLogin(node, auth, { transports: [transport], extraHeaders });
    for (const prefix of ["", "Bearer ", "bearer "]) assert.equal(await login({ token: prefix + token }), "ann");
    assert.equal(await login({}, { authorization: `Bearer ${token}` }), "ann");
    assert.equal(await login({}, { cookie: `theme=dark; access_token=${token}` }), "ann");
    assert.equal(await login(hs256({ sub: "bob" }), { cookie: `access_token=${token}` }), "bob");
    assert.equal(await login(await node.session("cy")), "cy");
    assert.equal(await login({}, { cookie: `other=${token}` }), "!missing_credentials");
  }
  const foreign = { extraHeaders: { cookie: `access_token=${token}`, origin: "https://other.example" } };
  assert.equal(await tryLogin(node, {}, foreign), "!websocket error");
});

check("every algorithm works with its kind of key", async (defer) => {
  const keys = Object.fromEntries(["RS256", "ES256", "ES384", "EdDSA"].map((alg) => [alg, createKey(alg, alg)]));
  const issuer = await startIssuer(defer, Object.values(keys).map(({ jwk }) => jwk));
  const tables = [
    `secret = "${SECRET}"\nissuer = "secret"`,
    `issuer = "${issuer.url}"\naudience = "shop"\nuser_prefix = "set/"`,
    `issuer = "EdDSA"\npublic_key = """\n${keys.EdDSA.pem}"""`,
    ...["RS256", "ES256", "ES384"].map((alg) => `issuer = "${alg}"\npublic_key = "${alg}.pem"`),
  ];
  const files = Object.fromEntries(Object.entries(keys).map(([alg, { pem }]) => [`${alg}.pem`, pem]));
  const node = await startNode(defer, tables.map((table) => `[[auth.jwt]]\nshared_users = true\n${table}\n`).join(""), { files });
  for (const algorithm of ["HS256", "HS384", "HS512"]) {
    assert.equal(await tryLogin(node, hs256({ sub: 12, iss: "secret" }, { algorithm })), "12");
  }
  for (const alg of ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]) {
    const iss = alg in keys ? alg : "RS256";
    assert.equal(await tryLogin(node, await keys[iss].sign({ sub: "ann", iss }, { alg })), "ann", alg);
    const fromSet = await keys[iss].sign({ sub: "ann", iss: issuer.url, aud: "shop" }, { alg });
    assert.equal(await tryLogin(node, fromSet), "set/ann", alg);
  }
});

check("tokens that other libraries accept log in", async (defer) => {
  const [key, bytes] = [createKey("EdDSA", 7), Buffer.alloc(64, 0xfb)];
  const issuer = await startIssuer(defer, [{ ...key.jwk, alg: "Ed25519", x: Buffer.from(key.jwk.x, "base64url").toString("base64") }]);
  const tables = [
    `issuer = "${issuer.url}"\naudience = "shop"`,
    ...["base64", "base64url"].map((name) => `issuer = "${name}"\nsecret = "${bytes.toString(name)}"\nsecret_base64 = true\nuser_claim = "sub.id"`),
  ];
  const node = await startNode(defer, tables.map((table) => `[[auth.jwt]]\nshared_users = true\n${table}\n`).join(""));
  assert.equal(await tryLogin(node, await key.sign({ iss: issuer.url, aud: "shop", sub: "ann" }, { alg: "Ed25519" })), "ann");
  for (const iss of ["base64", "base64url"]) {
    const token = await new SignJWT({ iss, sub: { id: 7 } }).setProtectedHeader({ alg: "HS512", kid: 1 }).sign(bytes);
    assert.equal(await tryLogin(node, { token }), "7");
  }
});

check("refresh tokens cause one warning", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG);
  for (const kind of [{ type: "access" }, { token_type: "refresh" }, { type: "refresh" }]) await connectClient(node, hs256({ ...ANN, ...kind }));
  await node.stop("SIGTERM");
  assert.deepEqual(node.log.match(/accepted a refresh token.*/g).map((line) => line.includes("token_type")), [true]);
});

for (const ways of [["renew", "renew"], ["renew", "recover"], ["recover", "recover"]]) {
  check(`a member whom the backend added leaves once claims have granted and withdrawn the room: ${ways}`, async (defer) => {
    const node = await startNode(defer, JWT_CONFIG + PROJECTS);
    const socket = await connectClient(node, hs256({ sub: "ann" }));
    for (const id of ["a", "b"]) await node.api("POST", `/rooms/project:${id}/join`, { users: ["ann"] });
    for (const [nth, projects] of [["a"], []].entries()) {
      socket.auth = hs256({ sub: "ann", projects });
      if (ways[nth] === "renew") await socket.emitWithAck("auth:refresh", socket.auth);
      else await takeOffline(node, socket).then(() => reconnect(node, socket));
    }
    assert.deepEqual(await roomsOf(node, socket), ["project:b"]);
  });
}

// The sections are those of RFC 8725. 3.4 to 3.6 concern key agreement, passwords and compression; of these, only
// the rule on passwords applies to signed tokens, and the next check covers it.
check("each rule of RFC 8725 rejects a token", async (defer) => {
  const [rsa, ec, foreign, otherIssuers] = [createKey("RS256", "rsa"), createKey("ES256", "ec"), createKey("ES256", "ec"), createKey("ES256", "ec")];
  const published = { kty: "oct", kid: "oct", k: encode(SECRET) };
  const issuer = await startIssuer(defer, [{ ...rsa.jwk, alg: "RS256" }, ec.jwk, published]);
  const otherIssuer = await startIssuer(defer, [otherIssuers.jwk]);
  const strangers = await startIssuer(defer, [foreign.jwk]);
  const config = `
    [[auth.jwt]]
    shared_users = true
    issuer = "${issuer.url}"
    audience = "shop"
    token_type = "at+jwt"
    require = { use = "access" }
    jwks_cooldown = "1ms"
    [[auth.jwt]]
    shared_users = true
    issuer = "${otherIssuer.url}"
    audience = "shop"
    [[auth.jwt]]
    shared_users = true
    issuer = "secret"
    secret = "${SECRET}"
    algorithms = ["HS256"]`;
  const node = await startNode(defer, config);
  const [claims, typ] = [{ iss: issuer.url, aud: "shop", sub: "ann", use: "access" }, "at+jwt"];
  const changed = (changes, header) => ec.sign({ ...claims, ...changes }, { typ, ...header });
  const own = { iss: "secret", sub: "ann" };
  const valid = [await changed(), await rsa.sign(claims, { typ }), assemble({ alg: "HS256" }, own)];
  for (const auth of valid) assert.equal(await tryLogin(node, auth), "ann");

  const [header, , signature] = valid[0].token.split(".");
  const encrypted = new EncryptJWT(claims).setProtectedHeader({ alg: "dir", enc: "A128GCM" });
  const withPem = (bytes) => createHmac("sha256", rsa.pem).update(bytes).digest();
  const invalid = {
    "3.1 none": assemble({ alg: "none", typ }, claims, () => ""),
    "3.1 none in another case": assemble({ alg: "NoNe" }, own, () => ""),
    "3.1 a public key as an HMAC secret": assemble({ alg: "HS256", kid: "rsa", typ }, claims, withPem),
    "3.1 another algorithm than the key's": await rsa.sign(claims, { typ, alg: "PS256" }),
    "3.2 an algorithm that is not configured": hs256(own, { algorithm: "HS512" }),
    "3.2 a secret from a key set": assemble({ alg: "HS256", kid: "oct", typ }, claims),
    "3.3 altered claims": { token: `${header}.${encode({ ...claims, sub: "bob" })}.${signature}` },
    "3.3 no signature": assemble({ alg: "HS256" }, own, () => ""),
    "3.3 a nested token": assemble({ alg: "HS256", cty: "JWT" }, valid[0].token),
    "3.3 an encrypted token": { token: await encrypted.encrypt(new Uint8Array(16)) },
    "3.4 an ECDSA signature of zeros": assemble({ alg: "ES256", kid: "ec", typ }, claims, () => Buffer.alloc(64)),
    "3.4 an ECDSA signature in DER": assemble({ alg: "ES256", kid: "ec", typ }, claims, (it) => sign("sha256", it, ec.privateKey)),
    "3.7 UTF-16": assemble({ alg: "HS256" }, Buffer.from(JSON.stringify(own), "utf16le")),
    "3.8 an unknown issuer": await changed({ iss: `${issuer.url}/` }),
    "3.8 no issuer": await changed({ iss: undefined }),
    "3.8 another issuer's key with the same id": await otherIssuers.sign(claims, { typ }),
    "3.8 no subject": await changed({ sub: undefined }),
    "3.8 a subject of another type": await changed({ sub: { id: 1 } }),
    "3.9 another audience": await changed({ aud: ["blog"] }),
    "3.9 no audience": await changed({ aud: undefined }),
    "3.9 an audience of another type": await changed({ aud: 1 }),
    "3.10 a key in the header": await foreign.sign(claims, { typ, jwk: foreign.jwk }),
    "3.10 a URL in the header": await foreign.sign(claims, { typ, jku: `${strangers.url}/keys`, x5u: strangers.url }),
    "3.10 a path as the key id": await changed({ iat: 1 }, { kid: "../../dev/null" }),
    "3.11 another type": await changed({}, { typ: "logout+jwt" }),
    "3.11 no type": await changed({}, { typ: undefined }),
    "3.12 another kind of token": await changed({ use: "refresh" }),
    "RFC 7515, 4.1.11: an unknown extension": assemble({ alg: "HS256", crit: ["x"], x: 1 }, own),
    "RFC 7797: an unencoded payload": assemble({ alg: "HS256", crit: ["b64"], b64: false }, own),
    "RFC 7519, 4: a claim twice": assemble({ alg: "HS256" }, '{"iss":"secret","sub":"ann","sub":"bob"}'),
    "RFC 7519, 4.1.4: exp as text": assemble({ alg: "HS256" }, { ...own, exp: "1" }),
    "RFC 7519, 4.1.4: exp in milliseconds": await changed({ exp: Date.now() + 60_000 }),
    "RFC 7519, 4.1.5: nbf in milliseconds": await changed({ nbf: Date.now() }),
    "too large": await changed({ padding: "x".repeat(40_000) }),
  };
  for (const [rule, auth] of Object.entries(invalid)) assert.equal(await tryLogin(node, auth), "!invalid_token", rule);
  assert.equal(await tryLogin(node, await changed({ exp: nowSeconds() - 31 })), "!expired_token");
  assert.equal(strangers.fetches, 0);
});

check("a token from the future is refused only until its time has come", async (defer) => {
  // The second table rejects these tokens for good, which must not hide the first one's verdict.
  const table = JWT_CONFIG.replace("[auth.jwt]", "[[auth.jwt]]\nshared_users = true");
  const node = await startNode(defer, `${table}cookie = "jwt"\n${table}audience = "other"\n`);
  const socket = await connectClient(node, hs256(ANN));
  for (const claim of ["iat", "nbf"]) {
    for (const { time, code, sseStatus } of [
      { time: nowSeconds() + 600, code: "unavailable", sseStatus: 200 },
      { time: Date.now(), code: "invalid_token", sseStatus: 401 },
    ]) {
      const auth = hs256({ ...ANN, [claim]: time });
      assert.equal(await tryLogin(node, auth), `!${code}`);
      assert.equal((await socket.emitWithAck("auth:refresh", auth)).error.code, code);
      const stream = await fetch(`${node.url}/events?token=${auth.token}`);
      assert.equal(stream.status, sseStatus);
      assert.match(await stream.text(), new RegExp(code));
      for (const [other, outcome] of [
        ["x", `!${code}`],
        [hs256({ sub: "bob" }).token, "bob"],
      ]) {
        assert.equal(await tryLogin(node, {}, { extraHeaders: { cookie: `jwt=${auth.token}; jwt=${other}` } }), outcome);
      }
    }
  }
  await until("the log says how far ahead it is", () => /(5\d\d|600) s ahead/.test(node.log));
  const early = hs256({ ...ANN, iat: nowSeconds() + 1 });
  const clients = ["websocket", "polling"].map((it) => createClient(node, early, { reconnection: true, transports: [it] }));
  await until("the clients have retried", () => clients.every((it) => it.connected));
});

check("weak keys, and key sets that any application's token would pass, stop the node", async (defer) => {
  const files = { "short.pem": generateKeyPairSync("rsa", { modulusLength: 1024 }).publicKey.export({ type: "spki", format: "pem" }) };
  for (const [table, problem] of [
    ['secret = "password"', /auth.jwt.secret/],
    [`secret = "${SECRET}"\nsecret_base64 = true`, /base64 of at least 16 bytes/],
    ['public_key = "short.pem"', /2,048/],
    ['issuer = "http://127.0.0.1:1"', /audience/],
    ['jwks_url = "http://127.0.0.1:1"\naudience = "shop"', /issuer/],
    [`secret = "${SECRET}"\nleeway = "31s"`, /at most 30s/],
  ]) {
    const { code, stderr } = await new Node(defer, `[auth.jwt]\n${table}`, { files }).run(["check"]);
    assert.equal(code, 64, table);
    assert.match(stderr, problem);
  }
});

for (const transport of ["websocket", "polling"]) {
  check(`${transport}: at expiry the client returns by itself with a new token, and misses nothing`, async (defer) => {
    const node = await startNode(defer, JWT_CONFIG + PROJECTS);
    const auth = (send) => send(hs256({ ...ANN, exp: nowSeconds() + 3 }));
    const socket = await connectClient(node, auth, { reconnection: true, reconnectionDelay: 100, transports: [transport] });
    const [disconnects, recoveries] = [collect(socket, "disconnect"), []];
    socket.on("connect", () => recoveries.push(socket.recovered));
    await subscribe(socket, "project", { id: "a" });
    const sent = [];
    await until("two expiries", () => node.emit("project:a", sent.push(sent.length + 1)).then(() => recoveries.length >= 2), 30_000);
    await until("all events", () => socket.notes.length >= sent.length);
    assert.deepEqual([socket.notes, recoveries.slice(0, 2)], [sent, [true, true]]);
    // A poll ends with an HTTP error, because python-socketio does not reconnect after a close packet.
    assert.equal(disconnects[0][0], transport === "polling" ? "transport error" : "transport close");
  });
}

check("a rejected token does not use up the recovery, and another user's token does not get it", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG + PROJECTS);
  const socket = await connectClient(node, hs256(ANN));
  await subscribe(socket, "project", { id: "a" });
  await takeOffline(node, socket);
  await node.emit("project:a", "missed");
  const thief = await connectClient(node, { ...hs256({ ...ANN, sub: "bob" }), pid: socket._pid });
  assert.deepEqual(await roomsOf(node, thief), []);
  socket.auth = hs256(ANN, { expiresIn: -1 });
  assert.equal(await reconnect(node, socket), "expired_token");
  socket.auth = hs256(ANN);
  assert.equal(await reconnect(node, socket), "connected");
  assert.ok(socket.recovered);
  await until("the missed event", () => socket.notes.includes("missed"));
});

check("auth:refresh renews in place, and applies the new claims", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG + PROJECTS);
  const expiring = hs256({ ...ANN, exp: nowSeconds() + 6 });
  const [socket, control] = [await connectClient(node, expiring), await connectClient(node, expiring)];
  const expiry = once(control, "disconnect", 20_000);
  assert.deepEqual(await subscribe(socket, "project"), ["a", "b"]);
  const refresh = (argument) => socket.emitWithAck("auth:refresh", argument);
  const exp = Math.ceil(nowSeconds()) + 600;
  const reply = await refresh(hs256({ ...ANN, projects: ["b", "c"], exp }));
  assert.deepEqual({ ...reply, expires: Date.parse(reply.expires) }, { ok: true, expires: exp * 1000, left: ["project:a"] });
  for (const [argument, code] of [
    [hs256({ sub: "bob" }), "user_mismatch"],
    [hs256(ANN, { expiresIn: -1 }), "expired_token"],
    [{ token: "x" }, "invalid_token"],
    [7, "invalid_params"],
  ]) {
    assert.equal((await refresh(argument)).error.code, code);
  }
  const [, details] = await expiry;
  assert.deepEqual([details.context.code, String(details.context.reason)], [1013, "login_expired"]);
  assert.deepEqual(await subscribe(socket, "project", { ids: ["a", "c"] }), ["c"]);
  assert.deepEqual(await roomsOf(node, socket), ["project:b", "project:c"]);
});

check("a logout closes the user's sockets on all nodes, and outlasts a restart", async (defer) => {
  const nodes = await startCluster(defer, 3, JWT_CONFIG + PROJECTS);
  const old = hs256(ANN);
  const sockets = await Promise.all(nodes.map((node) => connectClient(node, old)));
  const bystander = await connectClient(nodes[1], hs256({ sub: "bob" }));
  const disconnects = sockets.map((socket) => once(socket, "disconnect", latencyLimit(2000)));
  await nodes[0].api("DELETE", "/users/ann/sessions");
  const next = hs256(ANN);
  for (const [reason] of await Promise.all(disconnects)) assert.equal(reason, "io server disconnect");
  assert.equal(await userOf(nodes[0], bystander), "bob");
  await nodes[2].restart("SIGKILL");
  await waitUntilReplicated(nodes);
  for (const node of nodes) {
    assert.equal(await tryLogin(node, old), "!revoked_token");
    assert.equal(await tryLogin(node, hs256(ANN, { noTimestamp: true })), "!revoked_token");
    assert.equal(await tryLogin(node, next), "ann");
  }
});

check("token check explains a rejection, and the log has no token", async (defer) => {
  const config = `log.level = "trace"\n${JWT_CONFIG}audience = "shop"\ncookie = "token"\n`;
  const node = await startNode(defer, config);
  const claims = { sub: "ann", aud: "shop" };
  const revoked = hs256({ ...claims, sub: "gone" });
  await node.api("DELETE", "/users/gone/sessions");
  const cases = [
    [hs256(claims), 0, /result +accepted\nuser +ann/],
    [hs256({ ...claims, aud: "blog" }), 1, /another audience[^]*auth.jwt.audience is \["shop"\][^]*"aud":"blog"/],
    [hs256({ id: 7, aud: "shop" }), 1, /claim sub is missing[^]*set auth.jwt.user_claim/],
    [hs256(claims, { expiresIn: -60 }), 1, /has expired[^]*exp is 20/],
    [await createKey("ES256").sign(claims), 1, /algorithm is not allowed[^]*public key/],
    [hs256(claims, { notBefore: 600 }), 1, /rejected[^]*\d+ s ahead[^]*nbf is 20/],
    [hs256({ ...claims, iat: Date.now() }), 1, /must be in seconds/],
    [revoked, 1, /logged out/],
    [{ token: "an-opaque-token-of-some-provider" }, 1, /not a signed JWT/],
  ];
  for (const [{ token }, expectedCode, explanation] of cases) {
    const { code, stdout } = await node.run(["token", "check"], `${token}\n`);
    assert.match(stdout, explanation);
    assert.equal(code, expectedCode);
    for (const transports of [["polling"], ["websocket"]]) {
      await tryLogin(node, { token }, { transports });
      await tryLogin(node, {}, { transports, extraHeaders: { authorization: `Bearer ${token}` } });
      await tryLogin(node, {}, { transports, extraHeaders: { cookie: `token=${token}` } });
    }
    await (await connectClient(node, hs256(claims))).emitWithAck("auth:refresh", { token });
  }
  await node.stop("SIGTERM");
  assert.match(node.log, /tidings token check/);
  for (const part of [SECRET, ...cases.flatMap(([{ token }]) => token.split(".").slice(-2))]) {
    assert.ok(!node.log.includes(part), `the log has ${part}`);
  }
});

await runChecks();
