// A cookie login's claims after a removal, after an invitation and at a refresh, with default settings.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, roomsOf, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startCluster } from "../../clients/lib/node.mjs";
import { hs256, SECRET } from "../../clients/lib/tokens.mjs";
import { folder } from "../../clients/link/installed.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);

const CHANNELS = `[channels]
project = { rooms = ["project:{id}"], class = "recoverable", params.id.claim = "projects" }
draft = { rooms = ["draft:{id}"], class = "recoverable", params.id.claim = "projects" }
audit = { rooms = ["audit"], require = { role = "admin" } }
`;
const cookieOf = (id) => ({ extraHeaders: { cookie: `sessionid=${id}` } });

/** Starts nodes and an application whose users are in the project apollo. `hold` delays the answers that it has read. */
async function startSite(defer, size = 1, settings = "") {
  const site = { users: { ann: { projects: ["apollo"] }, bob: { projects: ["apollo"] } }, requestCount: 0, status: 200 };
  const url = await serveJson(defer, async ({ headers }) => {
    site.requestCount++;
    const id = headers.cookie.split("=")[1];
    const answer = [site.status, JSON.stringify({ id, ...site.users[id] })];
    await site.hold;
    return answer;
  });
  site.nodes = await startCluster(defer, size, `[auth.forward]\nurl = "${url}"\n${settings}\n${CHANNELS}`);
  [site.node] = site.nodes;
  site.open = (id, node = site.node) => connectClient(node, {}, cookieOf(id));
  site.remove = (selector = { users: ["bob"] }) => {
    site.users.bob.projects = [];
    return site.node.api("POST", "/rooms/project:apollo/leave", selector);
  };
  return site;
}

async function streamStatus(node, id, project) {
  const response = await fetch(`${node.url}/events?subscribe=project&project.id=${project}`, { headers: cookieOf(id).extraHeaders });
  await response.body.cancel();
  return response.status;
}

function openClient(defer, node, options) {
  const client = connect(node.url, { transports: ["websocket"], onError() {}, ...options });
  defer(client.close);
  return client;
}

for (const selector of [{ users: ["bob"] }, { rooms: ["user:bob"] }, { rooms: ["project:apollo"] }]) {
  check(`after the removal of ${JSON.stringify(selector)}, no node admits the user on an earlier answer`, async (defer) => {
    const site = await startSite(defer, 3, `cache = "1m"`);
    const [, second, third] = site.nodes;
    const [member, idle] = [await site.open("bob"), await site.open("bob", second)];
    assert.deepEqual(await subscribe(member, "project", { id: "apollo" }), ["apollo"]);
    // The third node has an answer, but no socket.
    assert.equal(await streamStatus(third, "bob", "apollo"), 200);
    await until("the stream is gone", async () => (await third.api("GET", "/sockets")).sockets.length === 2);
    await site.remove(selector);
    assert.equal(await subscribe(member, "project", { id: "apollo" }), "forbidden");
    assert.deepEqual(await subscribe(idle, "project"), []);
    assert.equal(await streamStatus(third, "bob", "apollo"), 403);
  });
}

/** Returns the settings of a hook that takes the sender of `quit` out of the project. */
async function startQuitHook(defer) {
  const toResult = ({ id }) => ({ id, ack: [], do: [{ leave: ["project:apollo"] }] });
  const url = await serveJson(defer, (_, body) => [200, { results: JSON.parse(body).events.map(toResult) }]);
  return `[[hooks]]\nurl = "${url}"\nevents = ["quit"]\nsecret = "what both sides know"`;
}

const UNNAMED_REMOVALS = {
  "a disconnect of one socket": (site, socket) => site.node.api("POST", `/sockets/${socket.id}/disconnect`, {}),
  "a hook's leave": (_, socket) => socket.emitWithAck("quit"),
};
for (const [name, remove] of Object.entries(UNNAMED_REMOVALS)) {
  check(`after ${name}, another node asks again`, async (defer) => {
    const site = await startSite(defer, 3, `cache = "1m"\n${await startQuitHook(defer)}`);
    const [member, idle] = [await site.open("bob"), await site.open("bob", site.nodes[1])];
    await subscribe(member, "project", { id: "apollo" });
    site.users.bob.projects = [];
    await remove(site, member);
    assert.equal(await subscribe(idle, "project", { id: "apollo" }), "forbidden");
  });
}

const REMOVALS = {
  "a leave by user": (site) => site.remove(),
  "a leave by room": (site) => site.remove({ rooms: ["project:apollo"] }),
  ...UNNAMED_REMOVALS,
};
for (const [name, remove] of Object.entries(REMOVALS)) {
  check(`after ${name}, the user's sockets on all nodes lose the claim's other rooms`, async (defer) => {
    const site = await startSite(defer, 2, `cache = "1m"\nrecheck = "10m"\n${await startQuitHook(defer)}`);
    const member = await site.open("bob");
    await subscribe(member, "project", { id: "apollo" });
    const tabs = await Promise.all([...site.nodes, site.node].map((node) => site.open("bob", node)));
    for (const tab of tabs) assert.deepEqual(await subscribe(tab, "draft", { id: "apollo" }), ["apollo"]);
    const notices = Promise.all(tabs.map((tab) => once(tab, "rooms:lost")));
    site.users.bob.projects = [];
    await remove(site, member);
    await notices;
    for (const tab of tabs) assert.deepEqual(await roomsOf(site.node, tab), []);
  });
}

for (const selector of [{ users: ["bob"] }, { rooms: ["project:apollo"] }]) {
  check(`after the removal of ${JSON.stringify(selector)}, a recovery replays none of the claim's other rooms`, async (defer) => {
    const site = await startSite(defer, 1, `cache = "1m"`);
    const bob = await site.open("bob");
    for (const channel of ["project", "draft"]) await subscribe(bob, channel, { id: "apollo" });
    await Promise.all([once(bob, "note"), site.node.emit("draft:apollo", "before")]);
    await takeOffline(site.node, bob);
    await site.remove(selector);
    await site.node.emit("draft:apollo", "after");
    assert.equal(await reconnect(site.node, bob), "connected");
    await Promise.all([once(bob, "marker"), site.node.emit(bob.id, 0, "marker")]);
    assert.deepEqual([bob.recovered, bob.notes, await roomsOf(site.node, bob)], [true, ["before"], []]);
  });
}

check("a removal from another room outdates the answer that a subscription waits for", async (defer) => {
  const site = await startSite(defer);
  const bob = await site.open("bob");
  let release;
  site.hold = new Promise((done) => (release = done));
  site.users.bob.projects = ["apollo", "gemini"];
  const result = subscribe(bob, "project", { id: "gemini" });
  await until("the application has read the claims", () => site.requestCount === 2);
  await site.remove();
  release();
  assert.equal(await result, "forbidden");
});

check("an answer that was under way during a removal admits nobody", async (defer) => {
  const site = await startSite(defer);
  let release;
  site.hold = new Promise((done) => (release = done));
  const connecting = site.open("bob");
  await until("the application has read the old claims", () => site.requestCount === 1);
  await site.remove();
  release();
  assert.equal(await subscribe(await connecting, "project", { id: "apollo" }), "forbidden");
});

check("after a removal, an outage admits nothing, and other users are not asked about", async (defer) => {
  const site = await startSite(defer);
  const [ann, bob] = [await site.open("ann"), await site.open("bob")];
  site.status = 502;
  await site.remove();
  assert.equal(await subscribe(bob, "project", { id: "apollo" }), "unavailable");
  assert.deepEqual(await subscribe(ann, "project", { id: "apollo" }), ["apollo"]);
  assert.equal(await subscribe(ann, "project", { id: "gemini" }), "unavailable");
  assert.deepEqual(await subscribe(ann, "project", { ids: ["apollo", "gemini"] }), ["apollo"]);
});

check("a new member gets the room at once, by socket and by stream", async (defer) => {
  const site = await startSite(defer);
  const bob = await site.open("bob");
  assert.equal(await streamStatus(site.node, "ann", "apollo"), 200);
  site.users.ann.projects.push("gemini");
  assert.equal(await streamStatus(site.node, "ann", "gemini"), 200);
  site.users.bob.projects.push("gemini");
  assert.deepEqual(await subscribe(bob, "project", { id: "gemini" }), ["gemini"]);
  assert.equal(await subscribe(bob, "audit"), "forbidden");
  site.users.bob.role = "admin";
  assert.deepEqual(await subscribe(bob, "audit"), ["audit"]);
});

check("an unsubscribe does not overtake a subscription that waits for claims", async (defer) => {
  const site = await startSite(defer);
  const bob = await site.open("bob");
  site.users.bob.projects.push("gemini");
  await Promise.all(["subscribe", "unsubscribe"].map((verb) => bob.emitWithAck(`${verb}:project`, { id: "gemini" })));
  assert.deepEqual(await roomsOf(site.node, bob), []);
});

check("refused subscriptions ask once for each event that the rate limit counts", async (defer) => {
  const site = await startSite(defer, 1, "[limits]\nevents_per_minute_per_user = 5");
  const bob = await site.open("bob");
  const codes = await Promise.all(Array.from({ length: 10 }, () => subscribe(bob, "project", { id: "gemini" })));
  assert.deepEqual([codes.filter((it) => it === "forbidden").length, site.requestCount], [5, 1 + 5]);

  site.requestCount = 0;
  const client = openClient(defer, site.node, cookieOf("ann"));
  const views = Array.from({ length: 40 }, (_, id) => client.subscribe("project", { id }));
  await until("all are refused", () => views.every(({ status }) => status === "refused"));
  assert.equal(site.requestCount, 1 + 1);
});

check("refresh() applies a cookie's new claims on the same connection", async (defer) => {
  const site = await startSite(defer);
  const client = openClient(defer, site.node, cookieOf("bob"));
  let rooms;
  client.subscribe("project", {}, { onSubscribed: (result) => (rooms = result.rooms), onError() {} });
  const invited = client.subscribe("project", { id: "gemini" }, { onError() {} });
  await until("it is refused", () => rooms && invited.status === "refused");
  const { engine } = client.socket.io;
  site.users.bob.projects = ["gemini"];
  await client.refresh();
  await until("both have the new room", () => invited.status === "live" && rooms.join() === "project:gemini");
  assert.deepEqual([await roomsOf(site.node, client.socket), client.socket.io.engine], [["project:gemini"], engine]);
});

check("refresh() presents a new JWT in a cookie", async (defer) => {
  const [node] = await startCluster(defer, 1, `[auth.jwt]\nsecret = "${SECRET}"\ncookie = "jwt"\n${CHANNELS}`);
  const jwtCookie = (projects) => `jwt=${hs256({ sub: "bob", projects }).token}`;
  const extraHeaders = { cookie: jwtCookie([]) };
  const client = openClient(defer, node, { extraHeaders });
  const view = client.subscribe("project", { id: "gemini" }, { onError() {} });
  await until("it is refused", () => view.status === "refused");
  extraHeaders.cookie = jwtCookie(["gemini"]);
  await client.refresh();
  await until("it has the room", () => view.status === "live");
});

await runChecks();
