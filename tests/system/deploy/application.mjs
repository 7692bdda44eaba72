// A linked server that knows only TIDINGS_URL and TIDINGS_API_KEY.
import assert from "node:assert/strict";
import { Emitter } from "@tidings/emitter";
import { Api } from "@tidings/emitter/api";
import { Server } from "@tidings/socket.io";

// The same URL serves the backend libraries.
await new Api().emit({ room: "news", event: "started" });
const emitter = new Emitter();
emitter.on("dropped", (dropped) => assert.fail(JSON.stringify(dropped)));
emitter.to("news").emit("started");
assert.ok(await emitter.flush());

const io = new Server(3000);
io.engine.on("link_error", (error) => console.log(new Date(), error.message));
io.of("/app").on("connection", (socket) => socket.on("echo", (value, answer) => answer(value)));
