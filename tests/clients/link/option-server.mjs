// A linked server with the given options, which echoes the event `echo`. Prints "linked".
//   node link/option-server.mjs PRIVATE_URL OPTIONS_JSON
import { once } from "node:events";
import { installed } from "./installed.mjs";

const [tidings, options] = process.argv.slice(2);
const { Server } = await installed();
const io = new Server({ tidings, ...JSON.parse(options) });
io.on("connection", (socket) => socket.on("echo", (value, ack) => ack(value)));
await once(io.engine, "linked");
console.log("linked");
