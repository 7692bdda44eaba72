// A linked server that knows only TIDINGS_URL and TIDINGS_API_KEY.
import { Server } from "@tidings/socket.io";

const io = new Server(3000);
io.engine.on("link_error", (error) => console.log(new Date(), error.message));
io.of("/app").on("connection", (socket) => socket.on("echo", (value, answer) => answer(value)));
