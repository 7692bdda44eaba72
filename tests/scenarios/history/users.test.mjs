// A recoverable channel for `user:{user}` makes the emits to a user recoverable, as docs/concepts.md describes.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { startCluster, startNode } from "../../clients/lib/node.mjs";
import { CHAT, Member } from "../../clients/lib/member.mjs";

const CONFIG = `${CHAT}\n${docExample("concepts.md", "user-channel")}`;
const note = (node, target, data) => node.api("POST", "/emit", { ...target, event: "note", data });

for (const size of [1, 3]) {
  check(`a user recovers only their own events, without subscribing, on ${size} node(s)`, async (defer) => {
    const nodes = await startCluster(defer, size, CONFIG);
    const sender = nodes.at(-1);
    await until("events are kept", async () => (await note(sender, { room: "chat:ann" })).kept);
    const ann = await Member.start(defer, nodes[0]);
    assert.equal((await note(sender, { user: "ann" }, 1)).kept, true);
    await until("the first event", () => ann.received.includes(1));
    await ann.drop();
    await note(sender, { user: "ann" }, 2);
    await note(sender, { user: "bob" }, "for bob");
    await note(sender, { users: ["bob", "ann"] }, 3);
    assert.equal(await ann.connect(), true);
    await until("the last event", () => ann.received.includes(3));
    assert.deepEqual(await ann.notes(), [1, 2, 3]);
  });
}

check("a user's first event survives a killed node", async (defer) => {
  const node = await startNode(defer, CONFIG, { hasFixedPorts: true });
  const ann = await Member.start(defer, node);
  await ann.drop();
  await note(node, { user: "ann" }, 1);
  await node.restart("SIGKILL");
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [1]);
});

check("without that channel, emits to a user are live", async (defer) => {
  const node = await startNode(defer, CHAT);
  const ann = await Member.start(defer, node);
  await ann.drop();
  assert.equal((await note(node, { user: "ann" }, 1)).kept, undefined);
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), []);
});

await runChecks();
