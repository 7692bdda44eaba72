// Checks of @tidings/client's buffered emits across a change of user. client.test.mjs runs them.
import assert from "node:assert/strict";
import { Server } from "socket.io";
import { check, once, until } from "../../clients/lib/check.mjs";
import { takeOffline } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { hs256, JWT_CONFIG, SECRET } from "../../clients/lib/tokens.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);

const DROPPED = "user_changed";
const url = await serveJson(atExit, (_, body) => [200, { results: JSON.parse(body).events.map(({ id, user }) => ({ id, ack: [user] })) }]);
const node = await startNode(atExit, `${JWT_CONFIG}
[channels.news]\nrooms = ["news"]\nclass = "recoverable"\nguests = true
[[hooks]]\nurl = "${url}"\nsecret = "${SECRET}"\nevents = ["say"]`);

/** Opens a client of `page.user`. `say` resolves to the sender that the backend saw, or an error code. */
function openPage(defer, options, address = node.url) {
  const page = { user: "ann", errors: [] };
  const getToken = () => page.user && hs256({ sub: page.user, jti: `${Math.random()}`, ...page.claims }).token;
  const onError = ({ code }) => page.errors.push(code);
  const client = connect(address, { transports: ["websocket"], reconnectionDelay: 10, getToken, onError, ...options });
  const { socket } = client;
  defer(client.close);
  return Object.assign(page, {
    client,
    socket,
    say: () => socket.emitWithAck("say").catch(({ code }) => code),
    logIn(user) {
      page.user = user;
      socket.disconnect().connect();
    },
  });
}

async function openOfflinePage(defer, options) {
  const page = openPage(defer, { reconnection: false, ...options });
  assert.equal(await page.say(), "ann");
  await takeOffline(node, page.socket);
  return page;
}

const expectSenders = async (emits, senders) => assert.deepEqual(await Promise.all(emits), senders);

check("buffered emits of the previous user fail, and the next user's are sent", async (defer) => {
  const { socket, say, logIn, errors } = await openOfflinePage(defer);
  const sent = [];
  socket.onAnyOutgoing((name) => sent.push(name)).emit("say");
  const plain = new Promise((resolve) => socket.emit("say", (reply) => resolve(reply.error?.code)));
  const timed = new Promise((resolve) => socket.timeout(30_000).emit("say", (error) => resolve(error?.code)));
  const promised = say();
  logIn("bob");
  await expectSenders([plain, timed, promised, say()], [DROPPED, DROPPED, DROPPED, "bob"]);
  assert.deepEqual([sent, errors], [["say"], [DROPPED]]);
});

for (const user of ["bob", null]) {
  check(`buffered emits fail if a reconnect yields ${user ?? "a guest"}`, async (defer) => {
    const page = openPage(defer);
    await page.say();
    const emits = [];
    page.socket.once("disconnect", () => emits.push(page.say()));
    // Socket.IO buffers a volatile emit while only the transport is open.
    page.socket.io.once("open", () => emits.push(page.socket.volatile.emitWithAck("say").catch(({ code }) => code)));
    page.user = user;
    page.socket.io.engine.close();
    await once(page.socket, "connect");
    await expectSenders(emits, [DROPPED, DROPPED]);
  });

  check(`buffered emits of ${user ?? "a guest"} fail if the first user returns`, async (defer) => {
    const { say, logIn } = await openOfflinePage(defer);
    const emits = [say()];
    for (const next of [user, "ann", "ann"]) {
      logIn(next);
      emits.push(say());
    }
    await expectSenders(emits, ["ann", DROPPED, "ann", "ann"]);
  });
}

check("buffered emits fail if the user changes before the first connection", async (defer) => {
  const page = openPage(defer);
  const emit = page.say();
  page.user = "bob";
  assert.equal(await emit, DROPPED);
});

check("buffered emits that wait for subscriptions fail after a change of user", async (defer) => {
  const { client, socket, say, logIn } = openPage(defer);
  client.subscribe("news");
  const emits = [say()];
  await once(socket, "connect");
  emits.push(say());
  logIn("bob");
  await expectSenders(emits, [DROPPED, DROPPED]);
});

check("buffered emits after a refresh belong to its user", async (defer) => {
  const page = openPage(defer);
  await page.say();
  page.user = "bob";
  await page.client.refresh();
  assert.equal(await page.say(), "bob");
});

check("buffered emits survive new claims", async (defer) => {
  const page = await openOfflinePage(defer);
  const emit = page.say();
  page.claims = { role: "staff" };
  page.socket.connect();
  assert.equal(await emit, "ann");
});

check("buffered emits fail with another user's session", async (defer) => {
  const auth = await node.session("ann");
  const { say, logIn } = await openOfflinePage(defer, { auth, getToken: undefined });
  const emit = say();
  Object.assign(auth, await node.session("bob"));
  logIn();
  await expectSenders([emit, say()], [DROPPED, "bob"]);
});

for (const [login, getToken] of [["a cookie", undefined], ["opaque tokens", () => `${Math.random()}`]]) {
  check(`buffered emits with ${login} need the server to name the same user`, async (defer) => {
    const server = new Server(0);
    defer(() => server.close());
    server.use((socket, next) => {
      const send = socket.packet.bind(socket);
      socket.packet = (packet) => send(packet.data?.sid ? { ...packet, data: { ...packet.data, user: page.user } } : packet);
      socket.on("say", (reply) => reply("sent"));
      next();
    });
    const page = openPage(defer, { getToken }, `http://127.0.0.1:${server.httpServer.address().port}`);
    assert.equal(await page.say(), "sent");
    const logins = [["ann", "sent"], ["bob", DROPPED], [null, DROPPED], [null, "sent"], [undefined, DROPPED], [undefined, DROPPED]];
    for (const [user, outcome] of logins) {
      await until("the client is live", () => page.client.status === "live");
      page.socket.disconnect();
      const emit = page.say();
      page.logIn(user);
      await expectSenders([emit, page.say()], [outcome, "sent"]);
    }
  });
}
