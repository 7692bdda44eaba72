// A batched list of users goes only to sockets that are still in its room.
// needs: nodes=2
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { API_KEY, startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { installed } from "../../clients/link/installed.mjs";

const settings = (roles) => `${JWT_CONFIG}
  [channels.hall]
  rooms = ["hall"]
  class = "recoverable"
  presence = true
  presence_interval = "3s"
  require.role = ${JSON.stringify(roles)}`;

const remove = (node) => node.api("POST", "/rooms/hall/leave", { users: ["eve"] });

/** The ways in which eve, a client of `node`, ceases to be a member. */
const EXITS = {
  "an unsubscribe": (eve) => eve.emitWithAck("unsubscribe:hall", {}),
  "a removal": (_, node) => remove(node),
  "a removal at another node": (_, __, peer) => remove(peer),
  "a lost claim": (eve) => eve.emitWithAck("auth:refresh", hs256({ sub: "eve" })),
  async "a removal between two connections"(eve, node) {
    await takeOffline(node, eve);
    await remove(node);
    await reconnect(node, eve);
    assert.ok(eve.recovered);
  },
  async "a reload"(_, node) {
    writeFileSync(join(node.home, "tidings.toml"), settings(["staff"]));
    assert.equal((await node.run(["reload"])).code, 0);
  },
};

async function enter(node, user, role) {
  const socket = await connectClient(node, hs256({ sub: user, role }));
  socket.lists = collect(socket, "presence:here");
  await subscribe(socket, "hall");
  return socket;
}

async function expectNoListAfter(exit, node, peer) {
  // The first batch leaves at once, and starts the interval.
  const ann = await enter(node, "ann", "staff");
  await until("ann has her list", () => ann.lists.length > 0);
  const eve = await enter(node, "eve", "visitor");
  await exit(eve, node, peer);
  await node.emit("user:eve", "left");
  await until("eve has all that precedes her exit", () => eve.notes.includes("left"));
  const later = [];
  eve.onAny((event) => later.push(event));

  const bob = await enter(node, "bob", "staff");
  await until("bob has his list", () => bob.lists.length > 0);
  await node.emit("user:eve", "end");
  await until("eve has all that precedes bob's list", () => eve.notes.includes("end"));
  assert.deepEqual(later.filter((event) => event.startsWith("presence:")), []);
}

for (const [name, exit] of Object.entries(EXITS)) {
  check(`no list follows ${name}`, async (defer) => {
    const nodes = await startCluster(defer, name.includes("another node") ? 2 : 1, settings(["staff", "visitor"]));
    await expectNoListAfter(exit, ...nodes);
  });
}

check("no list follows a removal, if a linked server forwards the events", async (defer) => {
  const channel = settings(["staff", "visitor"]).replace("recoverable", "live");
  const node = await startNode(defer, `namespaces = [{ name = "/", linked = true }]\n${channel}`);
  const { Server } = await installed();
  const server = new Server({ tidings: node.privateUrl, key: API_KEY, connectionStateRecovery: {} });
  defer(() => server.close());
  // Without a listener, it takes no clients.
  server.on("connection", () => {});
  await once(server.engine, "linked");
  await expectNoListAfter(EXITS["a removal"], node);
});

await runChecks();
