// Servers of one application on two nodes, which may be the same. The scripts take the nodes' private URLs as arguments.
import { once as onceEvent } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import net from "node:net";
import { Server as StockServer } from "socket.io";
import { io as connect } from "socket.io-client";
import { once, until } from "../lib/check.mjs";
import { folder } from "../link/installed.mjs";

export const nodeUrls = process.argv.slice(2, 4);

/** The two ways to use Tidings: the package's `Server`, and its adapter on a stock server. */
export const WAYS = ["server", "adapter"];

// Each copy of the package listens for the exit.
process.setMaxListeners(0);

const require = createRequire(`${folder}/package.json`);

/** Loads a new copy of the package, which shares no state with earlier ones, as in another process. */
export function loadPackage() {
  for (const path of Object.keys(require.cache)) if (path.includes("@tidings")) delete require.cache[path];
  return require("@tidings/socket.io");
}

let applicationCount = 0;
export const newApplication = () => `test-${(applicationCount += 1)}`;

/** For the adapter. All checks share one event loop, which a busy machine can delay by more than the default 5 s. */
const REQUESTS_TIMEOUT_MS = 30_000;

/** Starts a server. Its `linked` resolves once it has a link. */
export async function startServer(cleanup, way, settings) {
  const { tidings, application, requestsTimeout = REQUESTS_TIMEOUT_MS, from = loadPackage(), ...options } = settings;
  const http = createServer();
  const io =
    way === "server"
      ? new from.Server(http, { ...options, tidings, application })
      : new StockServer(http, { ...options, adapter: from.createAdapter({ tidings, application, requestsTimeout }) });
  const events = way === "server" ? io.engine : io.of("/").adapter;
  const errors = [];
  events.on(way === "server" ? "link_error" : "error", ({ message }) => errors.push(message));
  const linked = new Promise((resolve) => events.once("linked", resolve));
  await onceEvent(http.listen(0, "127.0.0.1"), "listening");
  cleanup(() => io.close());
  return { io, events, errors, linked, url: `http://127.0.0.1:${http.address().port}` };
}

/** Starts one server on each node, and waits until they know each other. */
export async function startPair(cleanup, ways, { urls = nodeUrls, application = newApplication(), ...options } = {}) {
  const servers = await Promise.all(
    urls.map((tidings, nth) => startServer(cleanup, [ways].flat().at(-nth), { tidings, application, ...options })),
  );
  for (const { io } of servers) await until("both servers", async () => (await io.of("/").adapter.serverCount()) >= 2);
  return servers;
}

/** Connects a client. Returns it, the events that it gets, and its socket on the server. */
export async function connectClient(cleanup, server, { namespace = "/", ...options } = {}) {
  const nsp = server.io.of(namespace);
  const client = connect(server.url + namespace, { forceNew: true, reconnection: false, transports: ["websocket"], ...options });
  cleanup(() => client.close());
  const received = [];
  // In a namespace with recoverable channels, the node adds a null to an event that ends in a string.
  client.onAny((...event) => received.push(event.at(-1) === null ? event.slice(0, -1) : event));
  await once(client, "connect");
  return { client, received, socket: nsp.sockets.get(client.id) };
}

/** Resolves once `server` has applied everything that the other servers sent before, and the reverse. */
export const roundTrip = (server, namespace = "/") => server.io.of(namespace).in("nobody").fetchSockets();

/** Waits for a last broadcast from `sender`, and returns the events that a client got before it. */
export async function eventsUntilEnd(sender, { received, socket }) {
  sender.io.of(socket.nsp.name).to(socket.id).emit("end");
  await until("the last event", () => received.some(([name]) => name === "end"));
  return received.splice(0).filter(([name]) => name !== "end");
}

/** Relays TCP to a node. Records what the node sends, and can cut the connections. */
export async function startTap(cleanup, url) {
  const streams = new Set();
  const tap = { target: url, fromNode: "", isOpen: true, cut: () => streams.forEach((stream) => stream.destroy()) };
  tap.hold = () => streams.forEach((stream) => stream.cork());
  tap.holdResponses = () => streams.forEach((stream) => stream.server && stream.cork());
  tap.release = () => streams.forEach((stream) => stream.uncork());
  const listener = net.createServer((near) => {
    if (!tap.isOpen) return void near.destroy();
    const { hostname, port } = new URL(tap.target);
    const far = net.connect(port, hostname);
    for (const stream of [near, far]) streams.add(stream.on("error", () => undefined));
    setTimeout(() => near.pipe(far).pipe(near), tap.connectDelayMs);
    far.on("data", (bytes) => (tap.fromNode += bytes.toString("latin1")));
  });
  await onceEvent(listener.listen(0, "127.0.0.1"), "listening");
  cleanup(() => listener.close());
  return Object.assign(tap, { url: `http://127.0.0.1:${listener.address().port}` });
}
