// Socket.IO as an application would set it up: rooms that clients ask to join, sessions if there
// are any, and an HTTP endpoint through which a backend emits. Takes the same requests as Tidings.
// Prints {"port", "version"} once it serves.
//
// SESSIONS_FILE        lines of {"sessionID", "userId"}; whoever has none of them is refused
// JWT_SECRET           the key of the HS256 tokens with which clients log in instead
// MONGODB_URL          where express-session and connect-mongo keep the sessions instead
// REDIS_URL            where the Redis is that makes this server one of several
// TIDINGS_PACKAGE      @tidings/socket.io, if its clients are to be in Tidings; TIDINGS_URL says where
// TIDINGS_ADAPTER      @tidings/socket.io, if only its adapter is to be used
// REDIS_STREAMS        if set, by streams: then clients that come back are to get what they missed

import { createHmac, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const { Server } = await import(process.env.TIDINGS_PACKAGE ?? "socket.io");

const ROOM = "bench";
const BACKLOG = 4096;
const { SESSIONS_FILE, JWT_SECRET, MONGODB_URL, REDIS_URL, REDIS_STREAMS, TIDINGS_ADAPTER } = process.env;
const { version } = createRequire(import.meta.url)("socket.io/package.json");

// Until all clients are in, nothing comes by the connections for emits.
const server = createServer({ keepAliveTimeout: 60_000 }, handleEmit);
const io = new Server(server, { serveClient: false, ...(await together()) });
const linked = TIDINGS_ADAPTER && once(io.of("/").adapter, "linked");

if (SESSIONS_FILE) io.use(authenticate(readSessions(SESSIONS_FILE)));
if (MONGODB_URL) io.use(await authenticateByStore(MONGODB_URL));
if (JWT_SECRET) io.use(authenticateByToken(JWT_SECRET));
// Socket.IO's guide to memory usage advises discarding the first request.
if (JWT_SECRET) io.engine.on("connection", (connection) => (connection.request = null));
io.on("connection", JWT_SECRET ? serveChat : serveChannels);

server.listen({ port: 0, host: "127.0.0.1", backlog: BACKLOG }, async () => {
  await linked;
  console.log(JSON.stringify({ port: server.address().port, version }));
});

function serveChat(socket) {
  socket.join(`user:${socket.data.userId}`);
  socket.on("subscribe:chat", (...args) => {
    subscribe(socket, args[0].ids.map((id) => `chat:${id}`), args);
  });
}

function serveChannels(socket) {
  const { userId } = socket.handshake.auth;
  if (userId) socket.join(`user:${userId}`);
  socket.on("subscribe:bench", (...args) => subscribe(socket, [ROOM], args));
  // Asked by clients of whom nobody else wants anything, to see how long the answer takes.
  socket.on("subscribe:probe", (...args) => subscribe(socket, ["probe"], args));
  socket.on("subscribe:mine", (...args) => subscribe(socket, [`mine:${userId}`], args));
  socket.on("subscribe:watchlist", (...args) => {
    subscribe(socket, args[0].symbols.map((symbol) => `quote:${symbol}`), args);
  });
}

// How this server is one of several, if it is.
async function together() {
  if (TIDINGS_ADAPTER) return { adapter: (await import(TIDINGS_ADAPTER)).createAdapter() };
  // Tidings also checks the token of a client that recovers.
  const connectionStateRecovery = { skipMiddlewares: !JWT_SECRET };
  if (!REDIS_URL) return JWT_SECRET ? { connectionStateRecovery } : {};
  if (!REDIS_STREAMS) return { adapter: await redisAdapter(REDIS_URL) };
  return { adapter: await streamsAdapter(REDIS_URL), connectionStateRecovery };
}

async function streamsAdapter(url) {
  const { createAdapter } = await import("@socket.io/redis-streams-adapter");
  const { createClient } = await import("redis");
  const client = createClient({ url });
  await client.connect();
  return createAdapter(client);
}

// As its documentation has it: one connection that publishes, one that is subscribed.
async function redisAdapter(url) {
  const { createAdapter } = await import("@socket.io/redis-adapter");
  const { createClient } = await import("redis");
  const publisher = createClient({ url });
  const subscriber = publisher.duplicate();
  await Promise.all([publisher.connect(), subscriber.connect()]);
  return createAdapter(publisher, subscriber);
}

function readSessions(path) {
  const lines = readFileSync(path, "utf8").split("\n").filter(Boolean);
  const sessions = lines.map((line) => JSON.parse(line));
  return new Map(sessions.map(({ sessionID, userId }) => [sessionID, userId]));
}

function authenticate(sessions) {
  return (socket, next) => {
    const { sessionID, userId } = socket.handshake.auth;
    const known = userId !== undefined && sessions.get(sessionID) === userId;
    next(known ? undefined : new Error("invalid_session"));
  };
}

function authenticateByToken(secret) {
  return (socket, next) => {
    const [header, payload, signature = ""] = String(socket.handshake.auth.token).split(".");
    const expected = createHmac("sha256", secret).update(`${header}.${payload}`).digest();
    const given = Buffer.from(signature, "base64url");
    const isSigned = given.length === expected.length && timingSafeEqual(given, expected);
    const { sub, exp } = isSigned ? JSON.parse(Buffer.from(payload, "base64url")) : {};
    socket.data.userId = sub;
    next(exp > Date.now() / 1000 ? undefined : new Error("invalid_token"));
  };
}

// What express-session does for a request: it asks the store for the session of its id.
async function authenticateByStore(mongoUrl) {
  const { default: MongoStore } = await import("connect-mongo");
  const store = MongoStore.create({ mongoUrl });
  return (socket, next) => {
    const { sessionID, userId } = socket.handshake.auth;
    store.get(sessionID, (error, session) => {
      const known = !error && userId !== undefined && session?.userId === userId;
      next(known ? undefined : new Error("invalid_session"));
    });
  };
}

function subscribe(socket, rooms, args) {
  socket.join(rooms);
  const acknowledge = args.at(-1);
  if (typeof acknowledge === "function") acknowledge({ ok: true, joined: rooms, rejected: [] });
}

function handleEmit(request, response) {
  if (request.method !== "POST" || request.url !== "/emit") return answer(response, 404, {});
  const chunks = [];
  request.on("data", (chunk) => chunks.push(chunk));
  request.on("end", () => {
    const body = JSON.parse(Buffer.concat(chunks));
    for (const item of Array.isArray(body) ? body : [body]) emit(item);
    answer(response, 202, { id: request.headers["x-request-id"] ?? "" });
  });
}

function emit({ room, rooms, except, volatile, event, data }) {
  let target = io.to(rooms ?? room);
  if (except) target = target.except(except);
  if (volatile) target = target.volatile;
  target.emit(event, data);
}

function answer(response, status, body) {
  const text = JSON.stringify(body);
  response.writeHead(status, {
    "content-type": "application/json",
    "content-length": Buffer.byteLength(text),
  });
  response.end(text);
}
