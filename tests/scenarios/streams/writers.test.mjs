// Each library's writer against a node, read with @tidings/client.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { check, latencyLimit, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, spawnChild, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { PYTHON } from "../backend-libraries/backends.mjs";
import { loseResponse, pass, startProxy } from "../backend-libraries/support.mjs";
import { apiOf, CONFIG, newAnswer, openClient, read, startWriter, TIMEOUT_MS, tokens, WRITERS } from "./support.mjs";

const VALUES = ["", "é😀\n\"", "\ud83d", null, 0, false, [1, [2]], { $rooms: ["a"], type: "tool" }, "same", "same"];

const node = await startNode(atExit, CONFIG);
const api = apiOf(node);

/** Starts a writer, and a reader once the stream has begun. */
async function begin(defer, language, steps, url = node.privateUrl) {
  const answer = newAnswer();
  const writer = startWriter(defer, language, url, answer.room, ["print", "started"], ...steps);
  await writer.printed("started");
  const client = openClient(defer, node, answer.user);
  return { ...answer, writer, client, reader: read(client, answer.id) };
}

// These wait the longest, so they come first.
for (const language of Object.keys(WRITERS)) {
  check(`${language}: a silent writer is not gone, and a killed one is`, async (defer) => {
    const steps = [["tokens", [0, 2]], ["gate"], ["tokens", [2, 3]]];
    const silent = await begin(defer, language, steps);
    await silent.reader.has(2);
    const killed = await begin(defer, language, steps);
    await killed.reader.has(2);
    killed.writer.child.kill("SIGKILL");
    const killedAt = performance.now();
    for (const reader of [killed.reader, read(killed.client, killed.id)]) {
      assert.deepEqual([await reader.ended, reader.chunks], ["abandoned", tokens(2)]);
    }
    assert.ok(performance.now() - killedAt < latencyLimit(16_000));
    silent.writer.proceed();
    assert.deepEqual([await silent.reader.ended, silent.reader.chunks], ["finished", tokens(3)]);
  });
}

for (const language of Object.keys(WRITERS)) {
  check(`${language}: early and late readers get all chunks once, also if responses are lost`, async (defer) => {
    let batches = 0;
    const { url } = await startProxy(defer, node, (it) => (JSON.stringify(it.body ?? "").includes("00 ") && batches++ % 2 === 0 ? loseResponse : pass)(it));
    const { writer, reader, client, id, room } = await begin(defer, language, [["chunks", VALUES], ["gate"], ["tokens", [0, 10_000]]], url);
    await reader.has(VALUES.length);
    writer.proceed();
    await writer.endsWith("finished");
    assert.ok(batches > 1);
    await api.stopStream(room);
    await startWriter(defer, language, node.privateUrl, room, ["chunks", ["other"]]).endsWith("conflict");
    for (const it of [reader, read(client, id)]) assert.deepEqual([await it.ended, it.chunks], ["finished", [...VALUES, ...tokens(10_000)]]);
  });

  check(`${language}: a failure follows the chunks before it, without its message`, async (defer) => {
    const { writer, reader, room } = await begin(defer, language, [["tokens", [0, 3]], ["fail"]]);
    await writer.endsWith("a secret", "failed");
    assert.deepEqual([await reader.ended, reader.chunks], ["failed", tokens(3)]);
    assert.doesNotMatch(JSON.stringify(await api.history(room)), /secret/);
    await startWriter(defer, language, node.privateUrl, "live").endsWith("invalid_params");
  });

  for (const step of [["hang"], ["tokens", [1, 1e6], 5]]) {
    check(`${language}: a stop interrupts the step ${step[0]}, and all readers end alike`, async (defer) => {
      const { writer, reader, client, id, room } = await begin(defer, language, [["tokens", [0, 1]], step]);
      await reader.has(1);
      await api.stopStream(room);
      await writer.printed("interrupted", latencyLimit(1000));
      await writer.endsWith("stopped");
      const late = read(client, id);
      assert.deepEqual([await reader.ended, await late.ended, late.chunks], ["stopped", "stopped", reader.chunks]);
    });
  }

  check(`${language}: a stop reaches a stream without a stop room`, async (defer) => {
    const room = `named:${language}:answer`;
    const writer = startWriter(defer, language, node.privateUrl, room, ["print", "started"], ["hang"]);
    await writer.printed("started");
    await api.stopStream(room);
    await writer.endsWith("interrupted", "stopped");
  });

  check(`${language}: a stop counts before the start, and just before the end`, async (defer) => {
    const early = newAnswer().room;
    await api.stopStream(early);
    const unstarted = startWriter(defer, language, node.privateUrl, early, ["print", "started"]);
    await unstarted.endsWith("stopped");
    assert.ok(!unstarted.lines.includes("started"));
    const { url } = await startProxy(defer, node, async (it) => (it.body?.args?.[0]?.outcome === "finished" && await api.stopStream(it.body.room), pass(it)));
    await (await begin(defer, language, [], url)).writer.endsWith("stopped");
  });

  check(`${language}: a node that does not respond holds the source back`, async (defer) => {
    const gate = Promise.withResolvers();
    let polls = 0;
    const { url } = await startProxy(defer, node, async (it) => (it.body ? JSON.stringify(it.body).includes("   0 ") && await gate.promise : polls++, pass(it)));
    const { writer, reader } = await begin(defer, language, [["tokens", [0, 30_000]], ["print", "exhausted"]], url);
    await until("the writer has had time", () => polls > 3, TIMEOUT_MS);
    assert.deepEqual(writer.lines, ["started"]);
    gate.resolve();
    assert.deepEqual([await reader.ended, reader.chunks], ["finished", tokens(30_000)]);
  });

  check(`${language}: the chunks of 50 ms share an event`, async (defer) => {
    const startedAt = performance.now();
    const { reader, room } = await begin(defer, language, [["tokens", [0, 200], 2]]);
    assert.equal(await reader.ended, "finished");
    const times = (await api.history(room, { limit: 1000 })).events.filter(({ args }) => args[1]?.length).map(({ at }) => at);
    assert.ok(times.length > 1 && times.length <= (performance.now() - startedAt) / 50);
    assert.ok(times.length < 100, `${times.length} events`);
  });
}

check("five tokens in an event cost at most 50 bytes each", async (defer) => {
  const { user, id, room } = newAnswer();
  const client = openClient(defer, node, user);
  const reader = read(client, id);
  await until("it has subscribed", async () => (await api.presence(room)).count === 1, TIMEOUT_MS);
  let bytes = 0;
  // The packet's type, and the largest header of such a WebSocket frame.
  client.socket.io.engine.on("data", (packet) => (bytes += Buffer.byteLength(packet) + 1 + 4));
  await api.startStream(room, async function* () {
    for (const [number, token] of tokens(100).entries()) {
      yield token;
      if (number % 5 === 4) await reader.has(number + 1);
    }
  });
  assert.equal(await reader.ended, "finished");
  assert.ok(bytes / 100 <= 50, `${bytes / 100} bytes`);
});

check("streams share requests, and one that the node refuses fails alone", async (defer) => {
  const { url, bodies } = await startProxy(defer, node);
  const [shared, errors, gate] = [apiOf({ privateUrl: url }), [], Promise.withResolvers()];
  const sources = [["x".repeat(9 << 20)], [new Uint8Array(1)], [1n], undefined, ...Array(50).fill(["a"])];
  const start = (chunks) => shared.startStream(newAnswer().room, () => gate.promise.then(() => chunks), { onError: ({ code }) => errors.push(code) });
  const streams = await Promise.all(sources.map(start));
  gate.resolve();
  assert.deepEqual(await Promise.all(streams.map((it) => it.ended)), [...Array(4).fill("failed"), ...Array(50).fill("finished")]);
  assert.deepEqual(errors, Array(4).fill("invalid_params"));
  // A stream whose heartbeat is in flight joins a later batch.
  const shares = bodies.filter(Array.isArray).map((batch) => batch.filter(({ args }) => args[1][0] === "a").length).filter(Boolean);
  assert.ok(shares.length < 10, `50 streams took requests of ${shares}`);
});

const SHARING = {
  JavaScript: [process.execPath, "--input-type=module", "--eval", `import { Api } from "@tidings/emitter/api";
    const api = new Api();
    const streams = await Promise.all(process.argv.slice(1).map((room) => api.startStream(room, new ReadableStream())));
    console.log("started");
    for (const [index, { ended }] of streams.entries()) ended.then(() => console.log(index));`],
  asyncio: [PYTHON, "-u", "-c", `import asyncio, sys, tidings
async def write(api, index, room, started):
    try:
        async with api.stream(room):
            started.append(index)
            if len(started) == len(sys.argv[1:]): print("started")
            await asyncio.Event().wait()
    except tidings.StreamStopped:
        print(index)
async def main(api, started):
    await asyncio.gather(*(write(api, *it, started) for it in enumerate(sys.argv[1:])))
asyncio.run(main(tidings.AsyncApi(), []))`],
};

for (const [language, [program, ...args]] of Object.entries(SHARING)) {
  check(`${language}: one poll serves all streams, and a stop ends only its own`, async (defer) => {
    const polled = [];
    const { url } = await startProxy(defer, node, (it) => (it.body || polled.push(decodeURIComponent(it.request.url).split("/")[4]), pass(it)));
    const rooms = Array.from({ length: 10 }, () => newAnswer().room);
    const env = { TIDINGS_URL: url, TIDINGS_API_KEY: API_KEY };
    const child = spawnChild(program, [...args, ...rooms], { cwd: folder, env, stdio: ["ignore", "pipe", "inherit"] });
    defer(() => child.kill("SIGKILL"));
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    assert.equal((await lines.next()).value, "started");
    polled.length = 0;
    for (const index of [7, 2]) {
      await api.stopStream(rooms[index]);
      assert.equal((await lines.next()).value, String(index));
    }
    assert.deepEqual([...new Set(polled)], ["answer:~:~"]);
  });
}

check("of two writers that start together, one gets the room", async () => {
  const { room } = newAnswer();
  const outcomes = ["a", "b"].map((chunk) => apiOf(node).startStream(room, [chunk]).then((it) => it.ended, ({ code }) => code));
  assert.deepEqual((await Promise.all(outcomes)).sort(), ["conflict", "finished"]);
});

check("a stop cancels a ReadableStream that is silent", async () => {
  const [{ room }, cancelled] = [newAnswer(), Promise.withResolvers()];
  const { ended } = await api.startStream(room, new ReadableStream({ cancel: cancelled.resolve }));
  await api.stopStream(room);
  assert.deepEqual([(await cancelled.promise).name, await ended], ["AbortError", "stopped"]);
});

check("a chunk that is too large fails no other stream", async () => {
  const [gate, own] = [Promise.withResolvers(), apiOf(node)];
  const startWith = (chunk) => own.startStream(newAnswer().room, async function* () {
    await gate.promise;
    yield chunk;
  }, { onError: () => {} });
  const streams = [await startWith("before"), await startWith("x".repeat(10_500_000)), await startWith("after")];
  gate.resolve();
  assert.deepEqual(await Promise.all(streams.map((it) => it.ended)), ["finished", "failed", "finished"]);
});

await runChecks({ deadlineMs: 2 * TIMEOUT_MS });
