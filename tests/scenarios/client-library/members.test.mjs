// @tidings/client without React: presence, events between members, and the ways back after a logout or a removal.
// needs: nodes=2
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { apiOf, openClient, TIMEOUT_MS } from "../streams/support.mjs";

const CONFIG = `[channels.chat]
rooms = ["chat:{id}"]
open = true
class = "recoverable"
presence = true
presence_state = true
presence_claims = ["name"]
client_events = ["typing"]
${JWT_CONFIG}`;
const node = await startNode(atExit, CONFIG);
const api = apiOf(node);

async function becomes(probe, expected) {
  await until("equal", () => isDeepStrictEqual(probe(), expected), TIMEOUT_MS / 2).catch(() => assert.deepEqual(probe(), expected));
}

async function join(client, id) {
  const page = { client, events: [], errors: [] };
  page.chat = client.subscribe("chat", { id }, {
    onPresence: (presence) => (page.presence = JSON.parse(JSON.stringify(presence))),
    onEvent: (name, event) => name === "typing" && page.events.push([event.user, event.data]),
    onError: ({ code }) => page.errors.push(code),
  });
  await becomes(() => page.chat.status, "live");
  return page;
}

check("onPresence lists the members, and nobody after a removal, which a refresh undoes", async (defer) => {
  const bob = await join(openClient(defer, node, "bob"), "list");
  const ann = await join(openClient(defer, node, "ann", { getToken: () => hs256({ sub: "ann", name: "Ann" }).token }), "list");
  const both = { members: [{ user: "ann", claims: { name: "Ann" } }, { user: "bob", claims: {} }], count: 2 };
  await becomes(() => [ann.presence, bob.presence], [both, both]);
  await api.leave("chat:list", { users: ["ann"] });
  await becomes(() => [ann.chat.status, ann.presence, bob.presence], ["removed", { members: [], count: 0 }, { members: [both.members[1]], count: 1 }]);
  await ann.client.refresh();
  await becomes(() => [ann.chat.status, ann.presence, bob.presence], ["live", both, both]);
});

const statesOf = (page) => Object.fromEntries(page.presence?.members.map(({ user, state }) => [user, state]) ?? []);

check("a member has the newest state of its tabs, until that tab clears it or unsubscribes", async (defer) => {
  const [first, second] = [await join(openClient(defer, node, "hal"), "tabs"), await join(openClient(defer, node, "hal"), "tabs")];
  first.chat.setPresence({ tab: 1 });
  await becomes(() => statesOf(second), { hal: { tab: 1 } });
  const newcomer = await join(openClient(defer, node, "ivy"), "tabs");
  const shows = (hal) => becomes(() => statesOf(newcomer), { hal, ivy: undefined });
  await shows({ tab: 1 });
  second.chat.setPresence("x".repeat(2000));
  await becomes(() => second.errors, ["invalid_params"]);
  second.chat.setPresence(false);
  await shows(false);
  second.chat.setPresence(null);
  await shows({ tab: 1 });
  // This keeps the socket in the room.
  await join(first.client, "tabs");
  first.chat();
  await shows(undefined);
  assert.deepEqual([newcomer.presence.count, first.errors, second.errors], [2, [], ["invalid_params"]]);
});

check("a state is set once subscribed, and again after a reconnect and a removal", async (defer) => {
  const [watcher, client] = [await join(openClient(defer, node, "jo"), "again"), openClient(defer, node, "kim")];
  const chat = client.subscribe("chat", { id: "again" });
  const stored = async () => (await api.presence("chat:again")).users.find((it) => it.userId === "kim")?.connections.find((it) => it.id === client.socket.id)?.state;
  const isStored = (state) => until(`the node has ${state}`, async () => (await stored()) === state, TIMEOUT_MS);
  chat.setPresence("early");
  await isStored("early");
  client.socket.disconnect().connect();
  await isStored("early");
  client.socket.io.engine.close();
  chat.setPresence("offline");
  await isStored("offline");
  await api.leave("chat:again", { users: ["kim"] });
  await becomes(() => chat.status, "removed");
  await client.refresh();
  await isStored("offline");
  await becomes(() => statesOf(watcher), { jo: undefined, kim: "offline" });
});

check("the last of many states arrives despite the rate limit", async (defer) => {
  const limited = await startNode(defer, CONFIG, { env: { TIDINGS_LIMITS__CLIENT_EVENTS_PER_MINUTE_PER_USER: "60" } });
  const page = await join(openClient(defer, limited, "lou"), "many");
  for (let count = 0; count < 30; count++) page.chat.send("typing");
  for (let state = 1; state <= 100; state++) page.chat.setPresence(await Promise.resolve(state));
  await becomes(() => statesOf(page), { lou: 100 });
  assert.ok(page.errors.includes("rate_limited"));
});

check("send reaches the room, drops what is sent offline, and refusals reach onError", async (defer) => {
  const errors = [];
  const cy = await join(openClient(defer, node, "cy", { onError: ({ code }) => errors.push(code) }), "send");
  const di = await join(openClient(defer, node, "di"), "send");
  cy.client.socket.disconnect();
  cy.chat.send("typing", "offline");
  cy.client.socket.connect();
  await becomes(() => [cy.client.status, cy.chat.status], ["live", "live"]);
  cy.chat.send("typing", { field: "title" });
  cy.chat.send("shouting");
  cy.client.socket.emit("typing", { room: "chat:other" });
  await becomes(() => [di.events, cy.errors, errors], [[["cy", { field: "title" }]], ["unknown_event"], ["forbidden"]]);
});

check("an invalid token is followed by another attempt", async (defer) => {
  const [tokens, statuses] = [Array(2).fill(`${hs256({ sub: "ed" }).token}AAAA`), []];
  let calls = 0;
  const closing = openClient(defer, node, "ed", { getToken: () => ++calls && tokens.pop() });
  closing.onStatus(closing.close);
  await becomes(() => closing.status, "closed");
  const client = openClient(defer, node, "ed", { getToken: () => tokens.pop() ?? hs256({ sub: "ed" }).token });
  client.onStatus((status) => statuses.push(status));
  await becomes(() => statuses, ["logged out", "live"]);
  assert.equal(calls, 1, "a client that was closed in between stays closed");
});

check("a new subscription finds a login that the page has made since", async (defer) => {
  let token = null;
  const client = openClient(defer, node, "flo", { getToken: () => token });
  await becomes(() => client.status, "logged out");
  ({ token } = hs256({ sub: "flo" }));
  await join(client, "login");
});

check("a client closes only the earlier one with its clientId", async (defer) => {
  const clients = ["app", "other", undefined, "app", undefined].map((clientId) => openClient(defer, node, "gus", { clientId }));
  await becomes(() => clients.map((it) => it.status), ["closed", "live", "live", "live", "live"]);
});

await runChecks();
