// Bun's native pub/sub (uWebSockets inside) with plain frames: what C++ does for a fan-out.
// Of Socket.IO it plays just what tidings-load needs: the handshake, one room to subscribe to, and the
// acknowledgement. It keeps no sessions, checks nothing and sends no Engine.IO pings.
// Prints {"port", "version"} once it serves.

const { TLS_CERT, TLS_KEY } = process.env;
const listener = { port: 0, hostname: "127.0.0.1", development: false };

const server = Bun.serve({
  ...listener,
  tls: TLS_CERT && { cert: Bun.file(TLS_CERT), key: Bun.file(TLS_KEY) },
  fetch: (request, server) => (server.upgrade(request) ? undefined : handleEmit(request)),
  websocket: {
    perMessageDeflate: false,
    open: (socket) => void socket.send('0{"sid":"bun"}'),
    message: (socket, packet) => handlePacket(socket, packet),
  },
});
// Emits arrive without TLS, as at the private listener of Tidings.
const emits = TLS_CERT ? Bun.serve({ ...listener, fetch: handleEmit }) : server;
console.log(JSON.stringify({ port: server.port, emitPort: emits.port, version: Bun.version }));

function handlePacket(socket, packet) {
  if (packet.startsWith("40")) {
    socket.send('40{"sid":"bun"}');
  } else if (packet.startsWith("42")) {
    socket.subscribe("bench");
    socket.send(`43${packet.slice(2, packet.indexOf("["))}[{"ok":true}]`);
  }
}

async function handleEmit(request) {
  if (request.method !== "POST" || new URL(request.url).pathname !== "/emit") {
    return Response.json({}, { status: 404 });
  }
  const { room, event, data } = await request.json();
  server.publish(room, `42${JSON.stringify([event, data])}`);
  return Response.json({}, { status: 202 });
}
