// Who may come in by the application's own port, and what its handlers know of them:
//   node link/admitted.mjs URL PUBLIC            of a node, its private and its public side
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { io as connect } from "socket.io-client";
import { folder, installed } from "./installed.mjs";

const { WebSocket } = createRequire(`${folder}/package.json`)("ws");
const { Server } = await installed();
const [tidings, direct] = process.argv.slice(2);

const http = createServer().listen(0, "127.0.0.1");
await once(http, "listening");
const io = new Server(http, {
  tidings,
  allowRequest: (request, answer) => answer(request._query.who === "nobody" ? "who?" : null, request._query.who !== "nobody"),
});
const [asked, errors, headers] = [[], [], []];
io.engine.on("connection_error", ({ code, message, context }) => errors.push([code, message, context]));
io.engine.on("initial_headers", (those, request) => (those["x-first"] = request._query.who));
io.engine.on("headers", (those) => headers.push(those));
io.engine.use((request, response, next) => {
  asked.push(request);
  const { who } = request._query;
  response.setHeader("x-app", "yes");
  request.session = { who, at: asked.filter(({ _query }) => !_query.sid).length };
  if (who === "stranger") response.writeHead(401).end("log in first");
  else if (who === "broken") setTimeout(next, 1, new Error("the store is gone"));
  else setTimeout(next, 1);
});
io.on("connection", (socket) => socket.emit("you", socket.request.session));
await once(io.engine, "linked");

const url = `http://127.0.0.1:${http.address().port}`;
const path = (transport, who) => `${url}/socket.io/?EIO=4&transport=${transport}&who=${who}`;
const ask = async (target) => {
  const answer = await fetch(target);
  return [answer.status, await answer.text(), answer.headers];
};
const upgrade = (who) =>
  new Promise((resolve) => {
    const socket = new WebSocket(path("websocket", who));
    socket.on("upgrade", ({ headers }) => resolve([101, headers]));
    socket.on("unexpected-response", (_request, { statusCode }) => resolve([statusCode]));
    socket.on("error", () => resolve([0]));
  });

// Each is refused as by Engine.IO, and the application knows why.
assert.deepEqual((await ask(path("polling", "stranger"))).slice(0, 2), [401, "log in first"]);
assert.deepEqual((await ask(path("polling", "broken"))).slice(0, 2), [400, '{"code":3,"message":"Bad request"}']);
assert.deepEqual((await ask(path("polling", "nobody"))).slice(0, 2), [403, '{"code":4,"message":"who?"}']);
assert.deepEqual(await upgrade("stranger"), [0]);
assert.deepEqual(await upgrade("nobody"), [400]);
assert.equal((await ask(`${path("polling", "ann")}&sid=lost`))[0], 400);
const [failed, ...others] = errors.splice(0);
assert.deepEqual([failed[0], failed[2].name, failed[2].error.message], [3, "MIDDLEWARE_FAILURE", "the store is gone"]);
assert.deepEqual(others, [
  [4, "Forbidden", { message: "who?" }],
  [4, "Forbidden", { message: "who?" }],
  [1, "Session ID unknown", { sid: "lost" }],
]);

// Its headers are on the answers.
const [status, , those] = await ask(path("polling", "ann"));
assert.deepEqual([status, those.get("x-app"), those.get("x-first")], [200, "yes", "ann"]);
const [, switched] = await upgrade("bob");
assert.deepEqual([switched["x-app"], switched["x-first"]], ["yes", "bob"]);
assert.equal(headers.length, 2);

// A page hears of it by connect_error, with the status.
const page = connect(url, { query: { who: "stranger" }, reconnection: false });
const [error] = await once(page, "connect_error");
assert.deepEqual([error.message, error.description], ["xhr poll error", 401]);

// A handler has the very request that middlewares have seen, and they saw it once.
for (const transports of [["polling"], ["websocket"]]) {
  asked.length = 0;
  const ann = connect(url, { query: { who: "ann" }, transports, forceNew: true });
  const [session] = await once(ann, "you");
  assert.deepEqual(session, { who: "ann", at: 1 });
  const [socket] = await io.fetchSockets();
  assert.equal(io.sockets.sockets.get(socket.id).request, asked.find((request) => !request._query.sid));
  assert.equal(asked.filter((request) => !request._query.sid).length, 1);
  ann.close();
  await once(io.sockets.sockets.get(socket.id), "disconnect");
}

// It is the same for those who come to the node itself.
const there = `${direct}/socket.io/?EIO=4&transport=polling&who=`;
assert.deepEqual((await ask(`${there}stranger`)).slice(0, 2), [401, "log in first"]);
assert.deepEqual((await ask(`${there}nobody`)).slice(0, 2), [403, '{"code":4,"message":"who?"}']);
const [let_, , with_] = await ask(`${there}ann`);
assert.deepEqual([let_, with_.get("x-app"), with_.get("x-first")], [200, "yes", "ann"]);
for (const transports of [["polling"], ["websocket"]]) {
  asked.length = 0;
  const cat = connect(direct, { query: { who: "cat" }, transports, forceNew: true });
  assert.deepEqual((await once(cat, "you"))[0], { who: "cat", at: 1 });
  assert.equal(asked.length, 1);
}
process.exit(0);
