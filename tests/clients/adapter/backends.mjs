// A backend's emits and actions reach the clients of servers: node adapter/backends.mjs URL URL
// The backend uses the first node, and the server the second. `kept:*` is recoverable, and `latest:*` conflated.
import assert from "node:assert/strict";
import { api, emit } from "../lib/api.mjs";
import { check, once, runChecks, until } from "../lib/check.mjs";
import { connectClient, nodeUrls, startServer } from "./support.mjs";

process.env.TIDINGS_API = nodeUrls[0];

/** Has the backend add a socket to rooms. Later emits then reach it from any node. */
async function join(socket, rooms) {
  const request = (room) => api("POST", `/api/v1/rooms/${room}/join`, { sockets: [socket.id], namespace: socket.nsp.name });
  await until("the node knows the socket", async () => (await request(rooms[0])).sockets === 1);
  for (const room of rooms) await request(room);
}

async function eventsUntilEnd({ socket, received }) {
  await emit({ room: socket.id, event: "end", namespace: socket.nsp.name });
  await until("the last event", () => received.some(([name]) => name === "end"));
  return received.splice(0).slice(0, -1);
}

// One check, because backends address only the unnamed application.
check("backends reach the clients of servers", async (cleanup) => {
  const adapter = await startServer(cleanup, "adapter", { tidings: nodeUrls[1] });
  await adapter.linked;
  const member = await connectClient(cleanup, adapter);
  member.socket.join(42);
  await join(member.socket, ["live", "muted", "latest:a"]);

  await emit({ rooms: ["live", "muted"], event: "once", data: { big: 1 } });
  await emit({ room: "live", except: "muted", event: "excluded" });
  await emit({ room: "42", event: "number" });
  await emit({ room: "latest:a", event: "conflated" });
  assert.deepEqual(await eventsUntilEnd(member), [["once", { big: 1 }], ["number"], ["conflated"]]);

  member.client.on("question", (ack) => ack("answer"));
  const { responses, missing } = await emit({ room: "live", event: "question", ack: { timeoutMs: 10_000 } });
  assert.deepEqual([responses, missing], [["answer"], []]);

  const kept = Array.from({ length: 20 }, (_, n) => `kept:${n}`);
  await join(member.socket, kept);
  for (const room of kept) {
    // A room's feed starts a moment after the join.
    await until("the feed", async () => (await emit({ room, event: room })) && member.received.some(([name]) => name === room));
  }
  await eventsUntilEnd(member);
  await emit({ rooms: [...kept.slice(0, 2), "live"], event: "few" });
  await emit({ rooms: kept, event: "many" });
  assert.deepEqual(await eventsUntilEnd(member), [["few"], ["many"]]);

  await api("POST", "/api/v1/rooms/42/leave", { rooms: ["live"] });
  assert.equal(member.socket.rooms.has(42), false);
  await adapter.io.close();

  // Without recoverable channels, which would bring their own recovery.
  const namespace = "/room-1";
  for (const way of ["server", "adapter"]) {
    const server = await startServer(cleanup, way, { tidings: nodeUrls[1], connectionStateRecovery: {} });
    await server.linked;
    const { client, received, socket } = await connectClient(cleanup, server, { namespace });
    await join(socket, ["news"]);
    await until("an event", async () => (await emit({ namespace, room: "news", event: "first", data: "text" })) && received.length > 0);
    await eventsUntilEnd({ socket, received });
    client.io.engine.close();
    await once(socket, "disconnect");
    await emit({ namespace, room: "news", event: "missed", data: "text" });
    await once(client.connect(), "connect");
    assert.ok(client.recovered);
    const events = await eventsUntilEnd({ socket, received });
    assert.deepEqual(events.map((event) => event.slice(0, 2)), [["missed", "text"]]);
    await server.io.close();
  }
});

await runChecks();
