// With default settings, a client that recovers has missed nothing: no emit to its user, broadcast or room.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { startCluster, startNode } from "../../clients/lib/node.mjs";
import { CHAT, Member } from "../../clients/lib/member.mjs";

const note = (node, target, data) => node.api("POST", "/emit", { ...target, event: "note", data });
const join = (node, room) => node.api("POST", `/rooms/${room}/join`, { users: ["ann"] });

for (const size of [1, 3]) {
  check(`a user recovers their own events and broadcasts, without subscribing, on ${size} node(s)`, async (defer) => {
    const nodes = await startCluster(defer, size, CHAT);
    const sender = nodes.at(-1);
    await until("events are kept", async () => (await note(sender, { room: "chat:ann" })).kept);
    const ann = await Member.start(defer, nodes[0]);
    assert.equal((await note(sender, { user: "ann" }, 1)).kept, true);
    await until("the first event", () => ann.received.includes(1));
    await ann.drop();
    await note(sender, { user: "ann" }, 2);
    await note(sender, { user: "bob" }, "for bob");
    await note(sender, { users: ["bob", "ann"] }, 3);
    assert.equal((await note(sender, { broadcast: true }, 4)).kept, true);
    await note(sender, { broadcast: true, except: "user:ann" }, "for the others");
    assert.equal(await ann.connect(), true);
    await note(sender, { broadcast: true }, 5);
    await until("the last event", () => ann.received.includes(5));
    assert.deepEqual((await ann.notes()).toSorted(), [1, 2, 3, 4, 5]);
  });
}

check("a batch of broadcasts keeps its order in a cluster", async (defer) => {
  const [sender, , holder] = await startCluster(defer, 3, CHAT);
  await until("events are kept", async () => (await note(sender, { broadcast: true })).kept);
  const ann = await Member.start(defer, holder);
  const numbers = [...Array(200).keys()];
  await sender.api("POST", "/emit/batch", numbers.map((data) => ({ broadcast: true, event: "note", data })));
  await until("all events", () => ann.received.length >= numbers.length);
  assert.deepEqual(await ann.notes(), numbers);
});

check("a user's first event and a broadcast survive a killed node", async (defer) => {
  const node = await startNode(defer, CHAT, { hasFixedPorts: true });
  const ann = await Member.start(defer, node);
  await ann.drop();
  await note(node, { user: "ann" }, 1);
  await note(node, { broadcast: true }, 2);
  await node.restart("SIGKILL");
  assert.equal(await ann.connect(), true);
  assert.deepEqual((await ann.notes()).toSorted(), [1, 2]);
});

check("a channel without a class is recoverable", async (defer) => {
  const node = await startNode(defer, 'auth.mode = "session"\nchannels.chat = { rooms = ["chat:{id}"], open = true }');
  const ann = await Member.start(defer, node, "a");
  await ann.drop();
  await note(node, { room: "chat:a" }, 1);
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [1]);
});

check("a channel can make the emits to a user live", async (defer) => {
  const node = await startNode(defer, `${CHAT}\n${docExample("concepts.md", "user-channel")}`);
  const ann = await Member.start(defer, node);
  await ann.drop();
  assert.equal((await note(node, { user: "ann" }, 1)).kept, undefined);
  await note(node, { broadcast: true }, 2);
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [2]);
});

check("a namespace without a recoverable channel stores nothing", async (defer) => {
  const node = await startNode(defer, 'channels.news = { rooms = ["news"], class = "live" }');
  for (const target of [{ user: "ann" }, { broadcast: true }]) assert.equal((await note(node, target)).kept, undefined);
});

check("a client recovers in a live channel's room, but not in a room without a channel", async (defer) => {
  const node = await startNode(defer, `${CHAT}\n[channels.typing]\nrooms = ["typing"]\nclass = "live"`);
  const ann = await Member.start(defer, node);
  for (const [room, recovers] of [["typing", true], ["team:7", false]]) {
    await join(node, room);
    await ann.drop();
    assert.equal(await ann.connect(), recovers, room);
  }
  // The node cannot know whether the connection was still alive at the removal.
  await join(node, "job:1");
  await node.api("POST", "/rooms/job:1/leave", { users: ["ann"] });
  await ann.drop();
  assert.deepEqual([await ann.connect(), await node.metric('recoveries_total{outcome="failed",reason="undefined_room"}')], [false, 2]);
  await ann.drop();
  assert.equal(await ann.connect(), true);
});

for (const name of ["live", "recoverable"]) {
  check(`no broadcast reaches a guest of a ${name} channel`, async (defer) => {
    const node = await startNode(defer, `auth.mode = "session"\nchannels.news = { rooms = ["news"], guests = true, class = "${name}" }`);
    const [user, guest] = [await connectClient(node, await node.session("ann")), await connectClient(node, {})];
    await subscribe(guest, "news");
    const broadcast = async () => {
      for (const options of [{}, { volatile: true }, { except: "nobody" }]) await note(node, { broadcast: true, ...options }, "for users");
      assert.deepEqual((await note(node, { broadcast: true, ack: { timeoutMs: 50 } }, "for users")).missing, [user.id]);
    };
    await broadcast();
    await takeOffline(node, guest);
    await broadcast();
    assert.equal(await reconnect(node, guest), "connected");
    assert.equal(Boolean(guest.recovered), name === "recoverable");
    await Promise.all([once(guest, "note"), note(node, { room: guest.id }, "for the guest")]);
    assert.deepEqual(guest.notes, ["for the guest"]);
    await until("the user has all broadcasts", () => user.notes.length === 8);
  });
}

await runChecks();
