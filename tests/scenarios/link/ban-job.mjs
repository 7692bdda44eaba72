// A job that bans the room "ann" of "/game" and ends: node link/ban-job.mjs URL APPLICATION WAY ENDING
import { once } from "node:events";
import { startServer } from "../../clients/adapter/support.mjs";

const [tidings, application, way, ending] = process.argv.slice(2);
const { io, linked, url } = await startServer(() => undefined, way, { tidings, application });
const game = io.of("/game").on("connection", (socket) => socket.join("ann"));
await linked;
process.send(url);
await once(process, "message");

game.to("ann").emit("note", "banned");
game.in("ann").disconnectSockets();
game.to("ann").emit("note", "after the ban");
if (ending === "exception") throw new Error("the job fails on purpose");
if (ending === "close and exit") io.close();
process.exit(0);
