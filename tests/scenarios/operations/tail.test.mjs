// `tidings tail` and its admin route, on three nodes that all checks share.
// needs: nodes=3
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline, tryLogin } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { API_KEY, atExit, startCluster } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

/** @typedef {Record<string, any>} Line */
/** @typedef {(cleanup: () => void) => void} Defer */

const hookUrl = await serveJson(atExit, (_, body) => {
  const answer = ({ id }) => ({ id, refuse: { code: "closed", message: "not today" } });
  return [200, { results: JSON.parse(body).events.map(answer) }];
});
const CONFIG = `${JWT_CONFIG}
[channels.chat]
rooms = ["chat:{id}"]
class = "live"
open = true
[channels.project]
rooms = ["project:{id}"]
class = "recoverable"
params.id.claim = "projects"
[channels.price]
rooms = ["price:{id}"]
open = true
class = "conflated"
[channels.shop]
rooms = ["shop:{id}"]
class = "live"
open = true
[[hooks]]
url = "${hookUrl}"
events = ["subscribe:shop"]
secret = "the secret of a hook in a test"
`;
const nodes = await startCluster(atExit, 3, CONFIG, { env: { TIDINGS_LOG: "info,tidings::hub=debug" } });

/** @type {(sub: string) => {token: string}} */
const token = (sub) => hs256({ sub, projects: ["a", "b"] });

/**
 * Runs `tidings tail` at the first node, and waits until all nodes record.
 * @param {Defer} defer
 * @param {...string} args
 */
async function startTail(defer, ...args) {
  const child = nodes[0].spawn(["tail", ...args]);
  defer(() => child.kill("SIGKILL"));
  const tail = {
    child,
    text: "",
    /** @type {Line[]} */
    lines: [],
    /** @type {(fields: Line) => Promise<Line>} */
    find(fields) {
      const matches = (line) => Object.entries(fields).every(([name, it]) => it.test?.(line[name]) ?? `${line[name]}` === `${it}`);
      return until(`a line with ${Object.entries(fields).join(" ")}`, () => tail.lines.find(matches));
    },
    /**
     * Sums over all lines, since a loaded machine can deliver after the emit's line is out.
     * @type {(event: string) => number}
     */
    recipients: (event) => tail.lines.filter((it) => it.event === event).reduce((sum, it) => sum + it.recipients, 0),
  };
  createInterface(child.stdout).on("line", (line) => {
    tail.text += `${line}\n`;
    if (args.includes("--json")) tail.lines.push(JSON.parse(line));
  });
  await until("all nodes record", () => tail.text.match(/watching/g)?.length >= nodes.length);
  return tail;
}

check("each emit has one line, with its recipients on all nodes", async (defer) => {
  const tail = await startTail(defer, "--json");
  await nodes[1].emit("chat:a", 1, "early");
  for (const [index, node] of nodes.entries()) {
    const socket = await connectClient(node, token(`member${index}`));
    socket.on("asked", (_, reply) => reply());
    for (const channel of ["chat", "project", "price"]) await subscribe(socket, channel, { ids: ["a", "b"] });
  }
  const emits = {
    live: [3, { room: "chat:a" }],
    logged: [3, { room: "project:a" }],
    conflated: [3, { room: "price:a" }],
    overlapping: [3, { rooms: ["project:a", "project:b", "chat:a"] }],
    mixed: [3, { rooms: ["project:empty", "chat:a"] }],
    asked: [3, { room: "chat:a", ack: { timeoutMs: 10_000 } }],
    excepted: [2, { room: "chat:a", except: ["user:member2"] }],
    misspelt: [0, { room: "a" }],
  };
  for (const [event, [, target]] of Object.entries(emits)) await nodes[1].api("POST", "/emit", { event, data: "private", ...target });
  await tail.find({ event: "misspelt", detail: /fits no channel/ });
  for (const [event, [count]] of Object.entries({ ...emits, early: [0] })) {
    await until(`the recipients of ${event}`, () => tail.recipients(event) === count);
    assert.deepEqual(tail.lines.filter((it) => it.kind === "emit" && it.event === event).map((it) => it.node), ["node-1"]);
  }
  await tail.find({ kind: "emit", recipients: 3 });
  assert.doesNotMatch(tail.text, /private/);
});

check("malformed and repeated emits are shown", async (defer) => {
  const tail = await startTail(defer, "--json", "--room", "project:twice");
  const emit = { room: "project:twice", event: "again", id: "same" };
  for (const node of [nodes[1], nodes[1], nodes[2]]) await node.api("POST", "/emit", emit);
  await tail.find({ kind: "duplicate", node: "node-1", event: "again", detail: 'an earlier emit had the id "same"' });
  await tail.find({ kind: "duplicate", rooms: "project:twice", detail: 'the history already has the id "same"' });
  for (const [path, body, detail] of [
    ["/emit", { ...emit, misspelt: 1 }, /malformed HTTP emit.*misspelt/],
    ["/emit/batch", [{ ...emit, inBatch: 1 }], /inBatch/],
    ["/emit/stream", { ...emit, inStream: 1 }, /inStream/],
    ["/emit/batch", emit, /must be a list/],
  ]) {
    await (await nodes[2].request("POST", `/api/v1${path}`, body)).text();
    await tail.find({ kind: "refused", node: "node-2", detail });
  }
});

check("filters follow a user or a room through refusals and recoveries", async (defer) => {
  const filters = [["--user", "ann"], ["--room", "project:c"]];
  const [user, room] = await Promise.all(filters.map((it) => startTail(defer, "--json", ...it)));
  const [ann, bob] = [await connectClient(nodes[1], token("ann")), await connectClient(nodes[2], token("bob"))];
  await subscribe(bob, "project");
  await subscribe(ann, "shop", { id: "a" });
  await subscribe(ann, "typo");
  await subscribe(ann, "project", { ids: ["a", "c"] });
  for (const id of ["b", "a", "c"]) await nodes[2].emit(`project:${id}`, id);
  await until("the event", () => ann.notes.length);
  await takeOffline(nodes[1], ann);
  await reconnect(nodes[2], ann);
  await connectClient(nodes[2], { ...token("ann"), pid: "unknown" });
  await tryLogin(nodes[2], hs256({ sub: "ann", exp: 1 }));
  for (const fields of [
    { kind: "connect", node: "node-1", user: "ann" },
    { kind: "refused", event: "subscribe:shop", detail: "closed: not today" },
    { kind: "refused", event: "subscribe:typo", detail: /unknown_event/ },
    { kind: "join", rooms: "project:a" },
    { kind: "emit", rooms: "project:a", recipients: 1 },
    { kind: "disconnect", detail: /transport/ },
    { kind: "recovery", node: "node-2", detail: "recovered" },
    { kind: "recovery", detail: "failed: no_record" },
    { kind: "refused", detail: /expired/ },
  ]) await user.find(fields);
  assert.doesNotMatch(user.text, /"bob"|project:b/);
  await room.find({ kind: "refused", user: "ann", detail: /"c" is not allowed.*claim "projects"/ });
  await room.find({ kind: "emit", recipients: 0 });
  assert.doesNotMatch(room.text, /project:a|subscribe:shop|"connect"/);
});

check("payloads are shown on request, without credentials or control characters", async (defer) => {
  const tail = await startTail(defer, "--payloads");
  const auth = token("cat");
  const socket = await connectClient(nodes[1], auth, { query: { key: "hidden" }, extraHeaders: { cookie: "a=hidden" } });
  await socket.emitWithAck("auth:refresh", auth);
  await socket.emitWithAck("log\n\u001b[2Jin", "hidden");
  await subscribe(socket, "project", { id: auth.token });
  await tryLogin(nodes[1], { token: "hidden" });
  const data = { text: "visible", copy: auth.token, list: [{ sessionID: "hidden" }], url: "/?api_key=hidden", header: "Bearer hidden" };
  await nodes[1].emit("user:cat", data);
  await until("the emit", () => /emit +event=note room=user:cat recipients=.*visible/.test(tail.text));
  for (const secret of ["hidden", "\u001b", API_KEY, socket._pid, socket.io.engine.id, ...auth.token.split(".")]) {
    assert.ok(!tail.text.includes(secret), `${secret} in ${tail.text}`);
  }
});

check("a stalled watcher loses lines and is told so, and clients lose nothing", async (defer) => {
  const tail = await startTail(defer, "--json", "--payloads");
  const socket = await connectClient(nodes[2], token("dan"));
  tail.child.kill("SIGSTOP");
  // More than two buffers, since one poll may still be under way.
  const count = 300;
  for (let sent = 0; sent < count; sent++) await nodes[1].emit("user:dan", "x".repeat(4000));
  await until("all events", () => socket.notes.length === count);
  tail.child.kill("SIGCONT");
  // A stall beyond the idle timeout restarts the watch instead.
  await until("the notice", () => /"dropped"/.test(tail.text) || tail.text.match(/watching/g).length > nodes.length);
  await nodes[1].emit("user:dan", 1, "later");
  await tail.find({ event: "later" });
  assert.ok(tail.lines.filter((it) => it.kind === "emit").length < count);
});

check("emits to an unknown room get a rate-limited debug line", async () => {
  const started = Date.now();
  for (const room of ["chat:empty", "user:offline", ...Array(30).fill("general")]) await nodes[0].emit(room, 1);
  const lines = await until("the debug line", () => nodes[0].log.match(/fits no channel.*/g));
  assert.ok(lines.every((it) => it.includes("general")) && lines.length <= 6 + (Date.now() - started) / 1000, lines.join("\n"));
});

check("history options without effect are shown", async (defer) => {
  const tail = await startTail(defer, "--json", "--user", "misspelt");
  const socket = await connectClient(nodes[1], token("misspelt"));
  defer(() => socket.close());
  assert.ok((await socket.emitWithAck("subscribe:chat", { id: "options", last: 5 }, { lats: 5 })).ok);
  await tail.find({ detail: /ignored_option: last belongs in the second/ });
  await tail.find({ detail: /ignored_option: lats is not/ });
});

// Last, because it uses up the watches.
check("the route needs an admin login, and serves a limited number of watches", async () => {
  const origin = nodes[0].privateUrl;
  const post = (path, headers, body = {}) =>
    fetch(origin + path, { method: "POST", headers: { origin, "content-type": "application/json", ...headers }, body: JSON.stringify(body) });
  const status = async (headers, body) => (await post("/admin/tail", headers, body)).status;
  assert.deepEqual([await status({}), await status({ authorization: `Bearer ${API_KEY}` })], [401, 401]);
  assert.equal((await fetch(`${nodes[0].url}/admin/tail`, { method: "POST" })).status, 404);
  const password = "a long password of a test";
  await nodes[0].run(["admin", "add", "root", "--password-stdin"], password);
  const login = await post("/admin/login", {}, { username: "root", password });
  const cookie = login.headers.get("set-cookie").split(";")[0];
  const admin = { cookie, "x-admin-proof": (await login.json()).proof };
  assert.deepEqual([await status({ cookie }), await status(admin, { room: "" }), await status(admin)], [403, 400, 200]);
  assert.ok((await Promise.all(Array.from({ length: 17 }, () => status(admin)))).includes(503));
  await post("/admin/logout", admin);
  assert.equal(await status(admin), 401);
});

await runChecks({ isSerial: true });
