// `connectionStateRecovery` with several servers: node adapter/recovery.mjs URL URL
// The nodes have no recoverable channels in the namespace, which would bring their own recovery.
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../lib/check.mjs";
import { connectClient, nodeUrls, roundTrip, startPair, startTap, WAYS } from "./support.mjs";

const namespace = "/room-1";
const RECOVERY = { connectionStateRecovery: {} };

/** Drops a client's connection as a network failure does, and waits until its server has noticed. */
async function dropConnection(server, client) {
  const noticed = once(server.io.of(namespace).sockets.get(client.id), "disconnect");
  client.io.engine.close();
  await noticed;
}

async function reconnect(server, client) {
  server.io.of(namespace);
  client.io.uri = server.url;
  await once(client.connect(), "connect");
}

for (const way of WAYS) {
  check(`${way}: a client that moves between servers under load gets each event once, in order`, async (cleanup) => {
    const servers = await startPair(cleanup, way, RECOVERY);
    const { client, received, socket } = await connectClient(cleanup, servers[0], { namespace });
    socket.join(7);
    socket.data.name = "ann";
    await roundTrip(servers[0]);
    const sent = [0, 0];
    const send = () => servers.forEach(({ io }, nth) => io.of(namespace).to(7).emit("number", nth, sent[nth]++));
    send();
    await until("an offset", () => received.length === 2);
    const timer = setInterval(send, 2);
    cleanup(() => clearInterval(timer));
    let current = servers[0];
    for (const nth of [0, 1, 1, 0, 1]) {
      await dropConnection(current, client);
      servers[0].io.of(namespace).to("another room").emit("number", 0, "not for this client");
      await reconnect((current = servers[nth]), client);
      assert.ok(client.recovered && client.id === socket.id);
      const restored = current.io.of(namespace).sockets.get(client.id);
      assert.deepEqual([restored.data, restored.rooms.has(7)], [{ name: "ann" }, true]);
    }
    clearInterval(timer);
    const from = (nth) => received.filter(([, sender]) => sender === nth).map(([, , number]) => number);
    await until("the last events", () => sent.every((count, nth) => from(nth).includes(count - 1)));
    sent.forEach((count, nth) => assert.deepEqual(from(nth), [...Array(count).keys()]));
  });

  check(`${way}: an emit to one socket is still acknowledged`, async (cleanup) => {
    const [a] = await startPair(cleanup, way, RECOVERY);
    const { client, socket } = await connectClient(cleanup, a, { namespace });
    client.on("question", (ack) => ack("answer"));
    assert.equal(await socket.timeout(10_000).emitWithAck("question"), "answer");
  });

  check(`${way}: a client is not recovered if its server may have missed events`, async (cleanup) => {
    const tap = await startTap(cleanup, nodeUrls[0]);
    const [a] = await startPair(cleanup, way, { ...RECOVERY, urls: [tap.url, nodeUrls[1]] });
    const { client, socket } = await connectClient(cleanup, a, { namespace });
    socket.emit("first");
    await once(client, "first");
    await dropConnection(a, client);
    tap.cut();
    await once(a.events, "linked");
    await reconnect(a, client);
    assert.equal(client.recovered, false);
  });

  check(`${way}: a session expires`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, way, { connectionStateRecovery: { maxDisconnectionDuration: 1 } });
    const { client, socket } = await connectClient(cleanup, a, { namespace });
    socket.emit("first");
    await once(client, "first");
    await dropConnection(a, client);
    // Timers fire in order.
    await new Promise((resolve) => setTimeout(resolve, 2));
    await reconnect(b, client);
    assert.equal(client.recovered, false);
  });
}

await runChecks();
