// A Socket.IO server as applications have them, with the installed package:
//   node link/server.mjs NAME URL[,URL…]      the key comes from TIDINGS_API_KEY
// It prints what happens to it, one line each, and does what it is told on standard input.
import { createInterface } from "node:readline";
import { installed } from "./installed.mjs";

const { Server } = await installed();
const [name, urls] = process.argv.slice(2);
const io = new Server({ tidings: urls, survive: true, ...JSON.parse(process.env.SERVER_OPTIONS ?? "{}") });
const say = (...words) => console.log(...words);

io.engine.on("linked", () => say("linked"));
io.engine.on("link_error", (error) => say("not linked:", error.message));

const admit = (socket, next) => {
  if (socket.handshake.auth.token === "bad") {
    const error = new Error("who are you?");
    error.data = { code: "stranger" };
    return next(error);
  }
  // Rooms may be joined before the client is in, and need no await.
  socket.join("all");
  socket.name = socket.handshake.auth.name ?? "nobody";
  next();
};

const serve = (socket) => {
  say("connection", socket.name, socket.recovered, socket.user ?? "-", socket.id);
  socket.data.visits = (socket.data.visits ?? 0) + 1;
  socket.on("echo", (...args) => args.pop()(...args));
  socket.on("who", (answer) => answer(name, socket.data.visits, [...socket.rooms].sort()));
  socket.on("join", (room) => {
    socket.join(room);
    io.to(room).emit("joined", socket.name, room);
  });
  socket.on("leave", (room, answer) => {
    socket.leave(room);
    answer?.();
  });
  socket.on("say", (room, text) => socket.to(room).emit("said", socket.name, text));
  socket.on("count", (n) => io.to(`counts:${socket.name}`).emit("counted", n));
  socket.on("ask back", async (answer) => answer(await socket.timeout(10_000).emitWithAck("question", 6)));
  socket.on("ask all", async (answer) => answer((await io.timeout(10_000).emitWithAck("question", 7)).sort()));
  socket.on("ask most", (answer) => io.timeout(4000).emit("question", 8, (error, all) => answer(!!error, all.sort())));
  socket.on("everybody", async (answer) => {
    const sockets = await io.fetchSockets();
    answer(sockets.map((it) => it.data.visits ?? 0).length, sockets.map((it) => it.id).sort());
  });
  socket.on("other servers", async (answer) => answer(await io.serverSideEmitWithAck("name?")));
  socket.on("in turn", (count) => {
    socket.join(["kept:all", "live:all"]);
    // To a recoverable room, to a live one, and to the client alone.
    const ways = [io.to("kept:all"), io.to("live:all"), socket];
    for (let n = 0; n < count; n += 1) ways[n % 3].emit("turn", n);
    io.to("kept:all").emit("turn", "last");
    socket.disconnect(true);
  });
  socket.on("put out", () => socket.disconnect());
  socket.on("cut", () => socket.disconnect(true));
  socket.on("disconnect", (reason) => say("disconnect", socket.name, reason));
};

io.on("name?", (answer) => answer(name));
io.use(admit);
io.on("connection", serve);
io.of(/^\/room-\d+$/).on("connection", (socket) => {
  socket.emit("welcome", socket.nsp.name);
  socket.on("hi", (answer) => answer(socket.nsp.name));
});

// Who comes here is told to leave at once.
io.of("/closed").on("connection", (socket) => {
  socket.emit("sorry");
  socket.disconnect(true);
});

for await (const line of createInterface({ input: process.stdin })) {
  const [word, ...rest] = line.split(" ");
  if (word === "hang") {
    const until = Date.now() + Number(rest[0]);
    while (Date.now() < until);
    say("awake");
  } else if (word === "flood") {
    // More than anybody reads, from a loop that lets nobody else in.
    const text = "x".repeat(1000);
    for (let n = 0; n < Number(rest[0]); n += 1) io.emit("flood", n, text);
    say("flooded");
  } else if (word === "others") {
    const others = await io.serverSideEmitWithAck("name?").catch((error) => [error.message]);
    say("others:", others.join());
    say("sockets:", await io.fetchSockets().then((sockets) => sockets.length, (error) => error.message));
  } else if (word === "emit") {
    io.emit(...rest);
  } else if (word === "close") {
    await io.close();
    say("closed");
    // Nothing else is left that would keep the process.
    process.stdin.destroy();
    break;
  }
}
