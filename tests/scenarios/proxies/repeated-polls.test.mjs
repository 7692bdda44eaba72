// A poll or POST that a browser or proxy repeats ends the transport, so that the client recovers.
// needs: nodes=3
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { startServer } from "../../clients/adapter/support.mjs";
import { CHAT } from "../../clients/lib/member.mjs";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { API_KEY, atExit, startCluster, startNode } from "../../clients/lib/node.mjs";
import { openRaw } from "./raw-polling.mjs";

const NOW = Date.now();

/** The `n`th value of `t`, for libraries that never use one twice. */
const UNIQUE = {
  // `uri` in transports/polling.js; transports/Polling.java with `timestampRequests`.
  "engine.io-client 4.0 to 6.5, and Java": (n) => `Pk-_3a${n}`,
  "those within one millisecond": (n) => `Pk-_3aZ.${n}`,
  // `randomString` in util.js.
  "engine.io-client 6.6": (n) => `0k3x${n}9qa`,
};

/** The `n`th value of `t`, for libraries whose requests the node must not compare. */
const UNRELIABLE = {
  // SocketEngine.swift. Java, Dart and zishang520/socket.io also send none by default.
  "Swift": () => undefined,
  // python-engineio, base_client.py.
  "Python": (n) => `1798918994.12${n}`,
  // rikulo/socket.io-client-dart, polling_transport.dart.
  "Dart": (n) => (NOW + n).toString(36),
  "Dart in the wrong time zone": (n) => (NOW + 14 * 3_600_000 + n).toString(36),
  // sio_client_impl.cpp, which has only WebSocket.
  "C++": (n) => `179891899${n}`,
  // 1c3t3a/rust-socketio, engineio/src/transport.rs: a checksum of the time, of any length.
  "Rust, 7 digits": (n) => `123456${n}`,
  "Rust, 8 digits": (n) => `1234567${n}`,
  // `utils.Timestamp`: nanoseconds in base 64, from a clock that may be coarser.
  "googollee/go-socket.io": (n) => `${n}Ab-cD3fZY1`,
  // `request.RandomString`.
  "zishang520/socket.io": (n) => `k3x9qa${n}b7c1dz`,
  // doghappy/socket.io-client-csharp, HttpAdapter.cs.
  ".NET": (n) => NOW + n,
  "a script with a copied URL": () => "Pk-_3aZ",
};

const [stampOf] = Object.values(UNIQUE);

/** Starts a proxy that repeats the first request which has "twice" in its body or response. */
async function startRepeater(defer, targetOf) {
  let hasRepeated = false;
  const server = createServer(async (request, response) => {
    try {
      const sent = await text(request);
      const forward = async () => {
        const answer = await fetch(targetOf(request.url) + request.url, { method: request.method, body: sent || undefined });
        return { status: answer.status, body: await answer.text() };
      };
      let answer = await forward();
      if (!hasRepeated && (sent + answer.body).includes("twice")) {
        hasRepeated = true;
        server.emit("repeat");
        answer = await forward();
      }
      response.writeHead(answer.status).end(answer.body);
    } catch {
      response.destroy();
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  defer(() => server.close());
  return Object.assign(server, { defer, url: `http://127.0.0.1:${server.address().port}` });
}

/** Connects engine.io-client, but replaces the few values of its `t` that the node takes for another library's. */
function connectPolling(proxy, auth) {
  let count = 0;
  proxy.prependListener("request", (request) => {
    request.url = request.url.replace(/(?<=&t=)\w+/, (stamp) => {
      const isAmbiguous = /^\d+$/.test(stamp) || Math.abs(Number.parseInt(stamp, 36) - NOW) < 2 * 86_400_000;
      return isAmbiguous ? `Pk-_3aZ.${count++}` : stamp;
    });
  });
  return connectClient(proxy, auth, { transports: ["polling"], reconnection: true, reconnectionDelay: 10 });
}

async function assertRecovers(proxy, socket, emit) {
  await emit(1);
  await until("the first event", () => socket.notes.length);
  await Promise.all([once(proxy, "repeat"), emit("twice")]);
  await emit(3);
  await until("the last event", () => socket.notes.includes(3));
  assert.deepEqual([socket.notes, socket.recovered], [[1, "twice", 3], true]);
}

const [holder, peer] = await startCluster(atExit, 2, CHAT);
await until("events are kept", async () => (await holder.emit("chat:other", 0)).kept);

for (const [route, entry] of Object.entries({ holder, peer })) {
  for (const method of ["GET", "POST"]) {
    check(`a repeated ${method} at the ${route} ends the connection`, async () => {
      for (const [library, stamp] of Object.entries(UNIQUE)) {
        const client = await openRaw(holder, stamp(0));
        assert.equal(await client[method](holder, stamp(1)), 200, library);
        assert.equal(await client[method === "GET" ? "POST" : "GET"](entry, stamp(1)), 200, library);
        assert.equal(await client[method](entry, stamp(1)), 400, library);
        assert.equal(await client.isOpen(), false, library);
      }
    });
  }

  check(`a repeated first poll at the ${route} ends the connection`, async () => {
    const client = await openRaw(holder, stampOf(0));
    assert.equal(await client.GET(entry, stampOf(0)), 400);
  });

  check(`other libraries stay connected at the ${route}`, async () => {
    for (const [library, stamp] of Object.entries(UNRELIABLE)) {
      const client = await openRaw(holder, stamp(0), stamp(9));
      for (const t of [0, 1, 1].map(stamp)) {
        assert.deepEqual([await client.GET(entry, t), await client.POST(entry, t)], [200, 200], library);
      }
    }
  });

  check(`a client recovers a response that was lost at the ${route}`, async (defer) => {
    const proxy = await startRepeater(defer, (url) => (url.includes("sid=") ? entry : holder).url);
    const socket = await connectPolling(proxy, await holder.session(route));
    await subscribe(socket, "chat", { id: route });
    await assertRecovers(proxy, socket, (data) => holder.emit(`chat:${route}`, data));
  });
}

check("a closed connection gives its last events to a new poll, but not to a repeated one", async () => {
  for (const [n, status] of [[2, 200], [1, 400]]) {
    const client = await openRaw(holder, stampOf(0));
    await client.GET(holder, stampOf(1));
    await holder.emit(client.id, "last");
    await holder.api("POST", `/sockets/${client.id}/disconnect`, { close: true });
    await until("the connection is closed", async () => (await client.POST(holder)) === 400);
    assert.equal((await client.send(holder, stampOf(n))).status, status);
  }
});

async function connectThroughApplication(defer) {
  const node = await startNode(defer, 'auth.mode = "backend"\nnamespaces = [{ name = "/", linked = true }]');
  const options = { tidings: node.privateUrl, key: API_KEY, application: "polls", connectionStateRecovery: {} };
  const { io, url, linked } = await startServer(defer, "server", options);
  await linked;
  const proxy = await startRepeater(defer, () => url);
  const [[serverSocket], socket] = await Promise.all([once(io, "connection"), connectPolling(proxy, {})]);
  return { io, proxy, socket, serverSocket };
}

check("a client recovers a response that was lost at an application's port", async (defer) => {
  const { io, proxy, socket } = await connectThroughApplication(defer);
  await assertRecovers(proxy, socket, (data) => io.emit("note", data));
});

check("an application gets the event of a repeated POST once", async (defer) => {
  const { socket, serverSocket } = await connectThroughApplication(defer);
  const orders = collect(serverSocket, "order");
  socket.emit("order", "twice");
  const [[reason]] = await Promise.all([once(serverSocket, "disconnect"), once(socket, "connect")]);
  assert.deepEqual([orders, reason], [[["twice"]], "transport error"]);
});

await runChecks();
