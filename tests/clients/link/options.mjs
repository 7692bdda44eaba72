// Prints the warning that a server gets whose options are settings of a node. They are those of Karma 6.4.
//   node link/options.mjs
import { once } from "node:events";
import { createServer } from "node:http";
import { installed } from "./installed.mjs";

const { Server } = await installed();
const silent = createServer(() => undefined).listen(0, "127.0.0.1");
await once(silent, "listening");
const warned = once(process, "warning");
new Server({ tidings: `http://127.0.0.1:${silent.address().port}`, maxHttpBufferSize: 1e8, pingTimeout: 5000 });
console.log((await warned)[0].message);
process.exit(0);
