// Settings that would leak stop a node, and a grant gives no more than it says.
// needs: nodes=2
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, subscribe, tryLogin } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { Node, startNode } from "../../clients/lib/node.mjs";
import { JWT_CONFIG, SECRET, hs256 } from "../../clients/lib/tokens.mjs";

const USAGE_EXIT_CODE = 64;

check("check and serve list every problem, and open no port", async (defer) => {
  const config = `tls = { cert = "notes.txt", key = "notes.txt" }
    auth.jwt.public_key = "notes.txt"
    hooks = [{ url = "http://127.0.0.1:1/", secret = "${SECRET}", events = ["Connect", "subscribe:inbx"] }]
    [channels]
    inbox.rooms = ["inbox:{username}"]
    new.rooms = ["mail:{user}"]
    old.rooms = ["mail:{user}-old"]`;
  const node = new Node(defer, config, { files: { "notes.txt": "neither a key nor a certificate" } });
  for (const command of ["check", "serve"]) {
    const { code, stderr } = await node.run([command]);
    assert.equal(code, USAGE_EXIT_CODE);
    assert.match(stderr, /6 problems/);
    for (const part of ['"Connect"', '"subscribe:inbx"', "open = true", "auth.user_id_chars = ", "tls.cert", "auth.jwt.public_key"]) {
      assert.ok(stderr.includes(part), `${command} omits ${part}: ${stderr}`);
    }
  }
});

check("a reload with an unguarded channel changes nothing", async (defer) => {
  const config = `${JWT_CONFIG}[channels.inbox]\nrooms = ["inbox:{name}"]\n`;
  const node = await startNode(defer, `${config}params.name.claim = "sub"`);
  writeFileSync(join(node.home, "tidings.toml"), config);
  const { code, stderr } = await node.run(["reload"]);
  assert.equal(code, USAGE_EXIT_CODE);
  assert.match(stderr, /open = true/);
  assert.equal(await subscribe(await connectClient(node, hs256({ sub: "eve" })), "inbox", { name: "ann" }), "forbidden");
});

check("open switches off neither a claim nor a hook", async (defer) => {
  const decide = ({ id, rooms }) => ({ id, ...(rooms.includes("doc:secret") && { refuse: { code: "forbidden" } }) });
  const url = await serveJson(defer, (_, body) => [200, { results: JSON.parse(body).events.map(decide) }]);
  const node = await startNode(defer, `hooks = [{ url = "${url}", secret = "${SECRET}", events = ["subscribe:doc"] }]
    ${JWT_CONFIG}[channels]
    doc = { rooms = ["doc:{id}"], open = true }
    chat = { rooms = ["chat:{org}:{id}"], open = true, params.org.claim = "org" }
    audit = { rooms = ["audit:{id}"], open = true, require.role = "staff" }`);
  const eve = await connectClient(node, hs256({ sub: "eve", org: "a" }));
  assert.deepEqual(await subscribe(eve, "doc", { id: "menu" }), ["menu"]);
  assert.deepEqual(await subscribe(eve, "chat", { org: "a", id: "1" }), ["1:a"]);
  for (const [channel, params] of [["doc", { id: "secret" }], ["chat", { org: "b", id: "1" }], ["audit", { id: "1" }]]) {
    assert.equal(await subscribe(eve, channel, params), "forbidden", channel);
  }
});

check("a value fills one part of a room's name, unless its chars allow more", async (defer) => {
  const node = await startNode(defer, `${JWT_CONFIG}[channels]
    chat = { rooms = ["chat:{id}"], open = true }
    dotted = { rooms = ["chat.{id}"], open = true }
    urn = { rooms = ["urn:{id}"], open = true, params.id.chars = "a-z0-9:" }
    team = { rooms = ["team-{id}"], params.id = { claim = "teams", chars = "a-z" } }`);
  const eve = await connectClient(node, hs256({ sub: "eve", teams: ["a", "a-admins"] }));
  const { error } = await eve.emitWithAck("subscribe:chat", { id: "7:moderators" });
  assert.match(error.message, /":" separates .* params\.id\.chars/);
  assert.deepEqual(await subscribe(eve, "chat", { ids: ["7:moderators", "7.a-b"] }), ["7.a-b"]);
  assert.deepEqual(await subscribe(eve, "dotted", { ids: ["7.moderators", "7:a"] }), ["7:a"]);
  assert.deepEqual(await subscribe(eve, "urn", { id: "isbn:7" }), ["isbn:7"]);
  assert.deepEqual(await subscribe(eve, "team"), ["a"]);
});

check("a variable's name means nothing, unless it is user", async (defer) => {
  const node = await startNode(defer, `${JWT_CONFIG}[channels]
    profile = { rooms = ["profile:{userId}"], open = true }
    inbox = { rooms = ["inbox:{user}"] }`);
  const eve = await connectClient(node, hs256({ sub: "eve" }));
  assert.deepEqual(await subscribe(eve, "profile", { userId: "ann" }), ["ann"]);
  assert.equal((await eve.emitWithAck("unsubscribe:profile", { userId: "ann" })).ok, true);
  assert.equal(await subscribe(eve, "inbox", { userId: "ann" }), "forbidden");
});

check("an issuer cannot name a user under another's prefix", async (defer) => {
  const table = (issuer) => `[[auth.jwt]]\nsecret = "${SECRET}"\nissuer = "${issuer}"\n`;
  const node = await startNode(defer, `${table("shop")}${table("office")}user_prefix = "staff-"`);
  assert.equal(await tryLogin(node, hs256({ iss: "shop", sub: "7" })), "7");
  assert.equal(await tryLogin(node, hs256({ iss: "office", sub: "7" })), "staff-7");
  assert.equal(await tryLogin(node, hs256({ iss: "shop", sub: "staff-7" })), "!invalid_token");
});

check("nor can the login route, unless the issuer shares its users", async (defer) => {
  const url = await serveJson(defer, () => [200, { id: "staff-7" }]);
  const config = `auth.forward.url = "${url}"\n${JWT_CONFIG}user_prefix = "staff-"\n`;
  const logIn = async (more) => tryLogin(await startNode(defer, config + more), {}, { extraHeaders: { cookie: "sid=1" } });
  assert.deepEqual([await logIn(""), await logIn("shared_users = true")], ["!invalid_user", "staff-7"]);
});

await runChecks();
