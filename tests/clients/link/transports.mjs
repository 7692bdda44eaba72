// A linked server that prints the transport and the id of each socket, again after an upgrade:
//   node link/transports.mjs PRIVATE_URL
import { installed } from "./installed.mjs";

const { Server } = await installed();
const io = new Server({ tidings: process.argv[2] });
io.engine.on("linked", () => console.log("linked"));
io.on("connection", (socket) => {
  const print = () => console.log(socket.conn.transport.name, socket.id);
  print();
  socket.conn.on("upgrade", print);
});
