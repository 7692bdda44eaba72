// What a recovery makes of emits that skipped the client, and of commands that it missed. tests/models/ordering has the
// random cases. These need a full history, a connection that dies unnoticed, or large commands.
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { CHAT, Member, range } from "../../clients/lib/member.mjs";

const BOTH = ["chat:item", "chat:all"];
const note = (node, rooms, data, except) => node.api("POST", "/emit", { rooms, event: "note", data, except });
const change = (node, verb, room) => node.api("POST", `/rooms/${room}/${verb}`, { users: ["ann"] });
const failures = (node, reason) => node.metric(`recoveries_total{outcome="failed",reason="${reason}"}`);

for (const ending of ["its connection ends", "the node is killed"]) {
  check(`a client that was only excluded recovers after ${ending}`, async (defer) => {
    const node = await startNode(defer, `${CHAT}\nmax_entries = 3`, { hasFixedPorts: true });
    const ann = await Member.start(defer, node, "ann");
    await note(node, ["chat:ann"], "first");
    const strokes = Array(20).fill({ room: "chat:ann", event: "note", except: ann.socket.id });
    const { offset } = (await node.api("POST", "/emit/batch", strokes)).results.at(-1);
    await ann.notes();
    if (ending === "its connection ends") await ann.drop();
    // The user's record is in the same log. A read of the trimmed room would itself append to it.
    await until("the record is written", async () => (await node.api("GET", "/rooms/empty:ann/history")).upTo !== offset);
    if (ending === "the node is killed") await node.restart("SIGKILL");
    assert.equal(await ann.connect(), true);
    assert.deepEqual(await ann.notes(), ["first"]);
  });
}

check("a full history that has evicted both copies repeats nothing", async (defer) => {
  const node = await startNode(defer, `recovery.memory = "1MiB"\n${CHAT}`);
  const ann = await Member.start(defer, node, "item", "all");
  await note(node, BOTH, 1);
  let count = 0;
  await until("the copies are evicted", async () => {
    await node.api("POST", "/emit/batch", range(100).map(() => ({ room: `chat:${count++}`, event: "ballast", data: "x".repeat(2000) })));
    return (await node.api("GET", "/rooms/chat:all/history")).trimmed;
  });
  await ann.drop();
  await note(node, BOTH, 2);
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [1, 2]);
});

check("a room that was left on a dead connection counts only for what had arrived", async (defer) => {
  const node = await startNode(defer, CHAT);
  const ann = await Member.start(defer, node, "item", "all");
  await note(node, BOTH, 1);
  await ann.notes();
  ann.tap.hold();
  await note(node, BOTH, 2);
  await change(node, "leave", "chat:item");
  await note(node, BOTH, 3);
  for (const attempt of [1, 2]) assert.equal(await ann.connect(), true, `attempt ${attempt}`);
  assert.deepEqual(await ann.notes(), [1, 2, 3]);
});

async function joinDuringEmits(defer) {
  const node = await startNode(defer, CHAT);
  for (const round of range(5)) {
    const [item, all] = [`item${round}`, `all${round}`];
    // With this member, the node receives the room's events before the next join is confirmed.
    const earlier = await Member.start(defer, node, item);
    const [ann, offsets] = [await Member.start(defer, node, all), []];
    ann.socket.on("note", (_, offset) => offsets.push(offset));
    const notes = range(500).map((data) => ({ rooms: [`chat:${item}`, `chat:${all}`], event: "note", data }));
    await Promise.all([node.api("POST", "/emit/batch", notes), once(earlier.socket, "note").then(() => ann.request("subscribe", item))]);
    await ann.notes();
    // An acknowledgement follows all earlier writes of the record.
    await ann.request("subscribe", "quiet");
    await ann.drop();
    // The connection died just after the first event whose offset has both rooms, and so is of version 2.
    const last = Math.max(0, offsets.findIndex((it) => it.startsWith("2")));
    [ann.received.length, ann.socket._lastOffset] = [last + 1, offsets[last]];
    assert.equal(await ann.connect(), true);
    assert.deepEqual((await ann.notes()).sort((a, b) => a - b), range(500));
    for (const { socket } of [earlier, ann]) socket.close();
  }
}
// The race needs about 20 rounds, which a busy machine cannot run within one check's deadline.
for (const part of range(4)) check(`copies that were on their way during a join count as received (${part})`, joinDuringEmits);

check("a rejoin hides no event that was lost with a dead connection", async (defer) => {
  const node = await startNode(defer, CHAT);
  const ann = await Member.start(defer, node, "item");
  ann.tap.hold();
  await note(node, ["chat:item"], 1);
  for (const verb of ["leave", "join"]) await change(node, verb, "chat:item");
  assert.equal(await ann.connect(), false);
});

check("`except` applies to the members at the time of the emit", async (defer) => {
  const node = await startNode(defer, `${CHAT}\n[channels.guessers]\nrooms = ["guessers"]\nclass = "live"`);
  const ann = await Member.start(defer, node, "game");
  const nextMillisecond = (now = Date.now()) => until("the clock moves", () => Date.now() > now + 5);
  ann.tap.hold();
  for (const [data, verb] of [[1, "join"], ["secret", "leave"], [2, "join"]]) {
    await note(node, ["chat:game"], data, "guessers").then(() => nextMillisecond());
    await change(node, verb, "guessers").then(() => nextMillisecond());
  }
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [1, 2]);

  await ann.drop();
  await note(node, ["chat:game"], "secret", "guessers");
  await change(node, "leave", "guessers");
  assert.equal(await ann.connect(), false);
  assert.equal(await failures(node, "uncertain_rooms"), 1);
});

check("two requests for earlier events return an emit to both rooms once", async (defer) => {
  const node = await startNode(defer, CHAT);
  await note(node, BOTH, 1);
  await note(node, ["chat:item"], 2);
  const ann = await Member.start(defer, node);
  for (const id of ["all", "item"]) await ann.request("subscribe", id, { all: true });
  assert.deepEqual(await ann.notes(), [1, 2]);
});

check("`after` returns a late copy of an emit that preceded the join of its other room", async (defer) => {
  const node = await startNode(defer, CHAT, { hasFixedPorts: true });
  const emit = (rooms) => node.api("POST", "/emit", { rooms, event: "note", data: "late", id: "retried" });
  const ann = await Member.start(defer, node, "all");
  // Stands for an attempt during which the slot of chat:all has no owner.
  await emit(["chat:item", "chat:other"]);
  await ann.request("subscribe", "item", { last: 0 });
  await note(node, ["chat:all"], 1);
  assert.deepEqual(await ann.notes(), [1]);
  await ann.drop();
  // The node forgets its response to the id, and the logs do not.
  await node.restart("SIGKILL");
  await emit([...BOTH, "chat:other"]);
  assert.equal((await node.api("GET", "/rooms/chat:item/history")).events.length, 1);
  const next = await Member.start(defer, node);
  for (const id of ["item", "all"]) await next.request("subscribe", id, { after: ann.socket._lastOffset });
  assert.deepEqual(await next.notes(), ["late"]);
});

const PRICES = '[channels.price]\nrooms = ["price:{id}"]\nopen = true\nclass = "conflated"';
for (const room of ["lobby", "price:tea"]) {
  for (const isRefused of [true, false]) {
    check(`a member of ${room} gets an emit once if its other room is ${isRefused ? "refused" : "granted"}`, async (defer) => {
      const url = await serveJson(defer, async (_, body) => {
        await note(node, ["chat:item", room], 1);
        // A peer forwards an emit to both rooms in this form.
        await note(node, ["hall"], 2, "chat:item");
        await note(node, ["chat:item", "hall"], "secret", room);
        await note(node, ["hall"], 3);
        // The shard answers once it has handled these emits.
        await node.api("GET", `/sockets/${ann.socket.id}`);
        const result = isRefused ? { refuse: { code: "forbidden", message: "no" } } : { snapshot: [] };
        return [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, ...result })) }];
      });
      const hook = `[[hooks]]\nurl = "${url}"\nevents = ["snapshot:chat"]\nsecret = "secret-of-the-overlap-test"`;
      const node = await startNode(defer, `${CHAT}\n${PRICES}\n${hook}`);
      const ann = await Member.start(defer, node);
      for (const name of [room, "hall"]) await change(node, "join", name);
      assert.equal((await ann.socket.emitWithAck("subscribe:chat", { id: "item" })).ok, !isRefused);
      const notes = await ann.notes();
      // Other rooms may overtake the granted one.
      assert.deepEqual(isRefused ? notes : notes.sort(), isRefused ? [1, 2, 3] : [1, 3]);
    });
  }
}

for (const { outcome, isRefused, isRemoved, expected } of [
  { outcome: "is skipped after a grant", isRefused: false, isRemoved: false, expected: [2] },
  { outcome: "arrives after a refusal", isRefused: true, isRemoved: false, expected: [1, 2, 3] },
  { outcome: "arrives before a removal", isRefused: true, isRemoved: true, expected: [1, 2, 3] },
]) {
  check(`a recoverable emit that excludes a pending room ${outcome}`, async (defer) => {
    const url = await serveJson(defer, async (_, body) => {
      await note(node, ["chat:all"], 1, "chat:staff");
      await note(node, ["chat:all"], "secret", ["chat:staff", "chat:item"]);
      await note(node, ["chat:all"], 2);
      await note(node, BOTH, 3, "chat:staff");
      // The shard answers once it has handled these emits.
      await node.api("GET", `/sockets/${ann.socket.id}`);
      if (isRemoved) await change(node, "leave", "chat:all");
      const result = isRefused ? { refuse: { code: "forbidden", message: "no" } } : { snapshot: [] };
      return [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, ...result })) }];
    });
    const hook = `[[hooks]]\nurl = "${url}"\nevents = ["snapshot:chat"]\nsecret = "secret-of-the-overlap-test"`;
    const node = await startNode(defer, `${CHAT}\n${hook}`);
    const ann = await Member.start(defer, node);
    for (const room of BOTH) await change(node, "join", room);
    assert.equal((await ann.socket.emitWithAck("subscribe:chat", { id: "staff" })).ok, !isRefused);
    assert.deepEqual(await ann.notes(), expected);
  });
}

check("large commands reach exactly their offline clients, also after a crash", async (defer) => {
  const node = await startNode(defer, CHAT, { hasFixedPorts: true });
  const rooms = (name) => range(300).map((nth) => `chat:${name}${nth}`);
  const members = await Promise.all([["a7", "b9"], ["a7", "b9", "x299"], ["b9"], ["c1"]].map((ids) => Member.start(defer, node, ...ids)));
  for (const member of members) await member.drop();
  const [redis, replies] = [new Redis(node.emitterUrl, { enableReadyCheck: false }), []];
  const emitter = new Emitter({ publish: (...args) => replies.push(redis.publish(...args)) });
  emitter.in(rooms("a")).except(rooms("x")).socketsLeave(rooms("b"));
  emitter.in(rooms("c")).socketsJoin(rooms("d"));
  await Promise.all(replies).finally(() => redis.disconnect());
  await node.restart("SIGKILL");
  await note(node, ["chat:b9"], 1);
  const outcomes = await Promise.all(members.map(async (it) => [await it.connect(), ...(await it.notes())]));
  assert.deepEqual(outcomes, [[true], [true, 1], [true, 1], [false]]);
  assert.equal(await failures(node, "missed_join"), 1);
});

check("a hook's join that finds its client gone fails the recovery", async (defer) => {
  const url = await serveJson(defer, async (_, body) => {
    await ann.drop();
    const actions = [{ join: "chat:game" }, { emit: { room: "chat:game", event: "note" } }];
    return [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, do: actions })) }];
  });
  const node = await startNode(defer, `${CHAT}\n[[hooks]]\nurl = "${url}"\nevents = ["play"]\nsecret = "secret-of-the-overlap-test"`);
  const ann = await Member.start(defer, node);
  ann.socket.emit("play");
  await until("the response is applied", async () => (await node.api("GET", "/rooms/chat:game/history")).events.length === 1);
  assert.equal(await ann.connect(), false);
});

await runChecks();
