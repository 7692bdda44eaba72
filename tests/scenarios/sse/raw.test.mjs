// The raw format, read by the npm package eventsource, which follows WHATWG HTML, section 9.2.
// needs: nodes=2
import assert from "node:assert/strict";
import { EventSource } from "eventsource";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = `[channels]
recoverable = { rooms = ["recoverable:{id}"], open = true, class = "recoverable", presence = true, presence_state = true, client_events = ["card"] }
live = { rooms = ["live:{id}"], open = true, class = "live", presence = true, presence_state = true, client_events = ["card"] }
conflated = { rooms = ["conflated:{id}"], open = true, class = "conflated" }`;

/** Opens a stream with the channel's room `a`. Its `events` has the types and data of all events, in order. */
async function openStream(node, channel, { resume = "", more = "" } = {}) {
  const { sessionID } = await node.session("ann");
  const query = `format=raw&token=${sessionID}&subscribe=${channel}&${channel}.id=a&resume=${resume}${more}`;
  const source = new EventSource(`${node.url}/events?${query}`);
  node.defer(() => source.close());
  const dispatch = source.dispatchEvent.bind(source);
  source.events = [];
  source.dispatchEvent = (event) => {
    if ("data" in event) source.events.push([event.type, event.data]);
    source.id = event.lastEventId ? encodeURIComponent(event.lastEventId) : source.id;
    return dispatch(event);
  };
  source.types = () => source.events.map(([type]) => type);
  source.waitFor = (type) => until(() => `${type} follows ${source.types()}`, () => source.types().includes(type));
  await source.waitFor("tidings:connect");
  return source;
}

check("the type is the name, and the data is the first argument, also in a replay", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const large = "<li>é\"\\</li>\n".repeat(9000);
  const cases = [
    ["card", ["a\r\nb\rc\n\nevent: x\nid: 7\n", "second"], "card", "a\nb\nc\n\nevent: x\nid: 7\n"],
    ["message", [" <p>\u2028</p>"], "message", " <p>\u2028</p>"],
    ["large", [large], "large", large],
    ["json", [{ text: "a\nb" }, 2], "json", '{"text":"a\\nb"}'],
    ["markup", [{ "<b>": "a & b" }], "markup", String.raw`{"\u003cb\u003e":"a \u0026 b"}`],
    ["empty", [], "empty", ""],
    ["a\ndata: b", [1], "a%0Adata: b", "1"],
    ["tidings:reload", [1], "tidings%3Areload", "1"],
    ["rooms:lost", [1], "rooms:lost", "1"],
  ];
  const [live, away] = [await openStream(node, "recoverable"), await openStream(node, "recoverable")];
  away.close();
  for (const [event, args] of cases) await node.api("POST", "/emit", { room: "recoverable:a", event, args });
  const resumed = await openStream(node, "recoverable", { resume: away.id });
  await Promise.all([live, resumed].map((it) => it.waitFor("rooms:lost")));
  assert.deepEqual(live.events.slice(2), cases.map((it) => it.slice(2)));
  assert.deepEqual(resumed.events.slice(1), cases.map((it) => it.slice(2)));
});

for (const channel of ["recoverable", "live"]) {
  check(`a ${channel} room's presence and client events are omitted, from any node`, async (defer) => {
    const nodes = await startCluster(defer, 2, CONFIG);
    const stream = await openStream(nodes[0], channel, { more: "&until=card" });
    const witness = await connectClient(nodes[0], await nodes[0].session("eve"));
    const seen = [];
    witness.onAny((name, { user, states }) => seen.push(`${name} ${user ?? states?.at(-1).user}`));
    await subscribe(witness, channel, { id: "a" });
    for (const [index, node] of nodes.entries()) {
      const member = await connectClient(node, await node.session(`user${index}`));
      await subscribe(member, channel, { id: "a" });
      await member.emitWithAck("presence:set", { room: `${channel}:a`, state: "<script>" });
      await member.emitWithAck("card", { room: `${channel}:a`, data: "<script>" });
      await until("others get all", () => ["card", "presence:join", "presence:state"].every((name) => seen.includes(`${name} user${index}`)));
    }
    await nodes[1].emit(`${channel}:a`, "<li>", "card");
    await stream.waitFor("tidings:disconnect");
    assert.deepEqual(stream.types(), ["tidings:reload", "tidings:connect", "card", "tidings:disconnect"]);
    assert.equal(stream.events[2][1], "<li>");
  });
}

for (const channel of ["recoverable", "conflated", "live"]) {
  check(`a resumed stream with a ${channel} room gets a reload only if it may have missed events`, async (defer) => {
    const node = await startNode(defer, CONFIG);
    const first = await openStream(node, channel);
    first.close();
    const resumed = await openStream(node, channel, { resume: first.id });
    assert.equal(resumed.types().includes("tidings:reload"), channel !== "recoverable");
    assert.equal(JSON.parse(resumed.events.at(-1)[1]).recovered, true);
  });
}

check("earlier events, snapshots and errors have no markup in their JSON", async (defer) => {
  const data = ["<b>&amp;</b>"];
  const url = await serveJson(defer, (_, body) => [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, snapshot: data })) }]);
  const node = await startNode(defer, `${CONFIG}
    log = { rooms = ["log:{id}"], open = true, class = "recoverable", history = true }
    [[hooks]]\nurl = "${url}"\nevents = ["snapshot:log"]\nsecret = "the secret of a hook in a test"`);
  await node.emit("log:a", data);
  const stream = await openStream(node, "log", { more: "&log.all=true" });
  await stream.waitFor("note");
  const events = Object.fromEntries(stream.events);
  assert.deepEqual([JSON.parse(events.note), JSON.parse(events["tidings:connect"]).subscriptions.log.snapshot], [data, data]);
  const { sessionID } = await node.session("ann");
  const error = await (await fetch(`${node.url}/events?format=raw&token=${sessionID}&subscribe=<b>`)).text();
  assert.match(JSON.parse(error).error.message, /<b>/);
  assert.doesNotMatch(Object.values(events).join() + error, /[<>&]/);
});

const TEAMS = `${JWT_CONFIG}[channels.team]\nrooms = ["team:{id}"]\nclass = "recoverable"\nparams.id.claim = "teams"`;

/** Opens a stream of the user's teams until its `connect` event. Returns that event, its id, and whether a reload precedes it. */
async function visitTeams(node, format, teams, id = "") {
  const headers = { authorization: `Bearer ${hs256({ sub: "ann", teams }).token}`, "last-event-id": id };
  const response = await fetch(`${node.url}/events?format=${format}&subscribe=team`, { headers });
  let text = "";
  for await (const part of response.body.pipeThrough(new TextDecoderStream())) {
    const [, data, nextId] = (text += part).match(/^data: (.+)\nid: (.+)\n\n/m) ?? [];
    if (data) return { ...(JSON.parse(data).args?.[0] ?? JSON.parse(data)), id: nextId, hasReload: text.includes("tidings:reload") };
  }
  assert.fail(`the stream has ended: ${text}`);
}

check("a stream that has gained a room gets a reload until it presents a later id", async (defer) => {
  const node = await startNode(defer, TEAMS);
  let { id } = await visitTeams(node, "raw", ["a"]);
  for (const teams of [["a", "b"], ["a", "b", "c"]]) {
    const lost = await visitTeams(node, "raw", teams, id);
    const repeated = await visitTeams(node, "raw", teams, id);
    const next = await visitTeams(node, "raw", teams, repeated.id);
    assert.deepEqual([lost, repeated, next].map((it) => [it.recovered, it.hasReload]), [[true, true], [true, true], [true, false]]);
    id = next.id;
  }
});

check("a JSON stream starts afresh if it has missed the report of a gained room", async (defer) => {
  const node = await startNode(defer, TEAMS);
  const { id } = await visitTeams(node, "json", ["a"]);
  const gained = await visitTeams(node, "json", ["a", "b"], id);
  const next = await visitTeams(node, "json", ["a", "b"], gained.id);
  const stale = await visitTeams(node, "json", ["a", "b"], id);
  assert.deepEqual(
    [gained, next, stale].map((it) => [it.recovered, it.subscriptions.team?.joined]),
    [[true, ["b"]], [true, undefined], [false, ["a", "b"]]],
  );
});

check("an emit to two rooms arrives once, and a removal is the node's event", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const stream = await openStream(node, "recoverable", { more: "&recoverable.id=b" });
  await node.api("POST", "/emit", { rooms: ["recoverable:a", "recoverable:b"], event: "card", data: "<li>" });
  await node.api("POST", "/rooms/recoverable:a/leave", { users: ["ann"] });
  await stream.waitFor("tidings:rooms:lost");
  assert.deepEqual(stream.types().slice(2), ["card", "tidings:rooms:lost"]);
});

check("a temporary refusal is the node's event too, and an unknown format is an error", async (defer) => {
  const node = await startNode(defer, CONFIG, { env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "1" } });
  await openStream(node, "live");
  assert.match(await (await fetch(`${node.url}/events?format=raw`)).text(), /^retry: \d+\nevent: tidings:disconnect\ndata: \{.*"rate_limited"/);
  assert.equal((await fetch(`${node.url}/events?format=html`)).status, 400);
});

// Turbo also parses the events of a page that has forgotten `format=raw`.
check("the default format has no markup either", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const { sessionID } = await node.session("ann");
  const response = await fetch(`${node.url}/events?token=${sessionID}&subscribe=live&live.id=a`);
  await node.api("POST", "/emit", { room: "live:a", event: "<i>", data: "<b>&amp;</b> end" });
  let text = "";
  for await (const part of response.body.pipeThrough(new TextDecoderStream())) {
    if (/ end.*\n/.test((text += part))) break;
  }
  assert.doesNotMatch(text, /[<>&]/);
  const { event, args } = JSON.parse(text.match(/^data: (.* end.*)/m)[1]);
  assert.deepEqual([event, args], ["<i>", ["<b>&amp;</b> end"]]);
});

await runChecks();
