// The application's own port before a node that speaks TLS:
//   node link/tls.mjs URL CA            the authority that the node is known by
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import plain, { createServer as http } from "node:http";
import secure from "node:https";
import { createRequire } from "node:module";
import { folder, installed } from "./installed.mjs";

const require = createRequire(`${folder}/package.json`);
const { WebSocket } = require("ws");
const { Server } = await installed();
const [url, file] = process.argv.slice(2);
const ca = readFileSync(file);

// The application's other requests go by a proxy, whose agent cannot be made without its address.
for (const module of [plain, secure]) {
  class OfProxy extends module.Agent {
    constructor(proxy) {
      super({ host: proxy.hostname });
    }
  }
  module.globalAgent = new OfProxy(new URL("http://proxy.invalid"));
}

const open = async (options) => {
  const server = http().listen(0, "127.0.0.1");
  await once(server, "listening");
  const io = new Server(server, options);
  const errors = [];
  io.engine.on("link_error", (error) => errors.push(error.message));
  await once(io.engine, "linked");
  const target = `http://127.0.0.1:${server.address().port}/socket.io/?EIO=4&transport=`;
  const answer = await fetch(`${target}polling`, { headers: { cookie: "connect.sid=secret" } });
  return { status: answer.status, errors, target };
};

// Streams bypass the public listener, so its certificate need not be known.
const known = await open({ tidings: url, ca });
assert.deepEqual([known.status, known.errors], [200, []]);
const websocket = new WebSocket(`${known.target}websocket`);
assert.match(String((await once(websocket, "message"))[0]), /^0\{"sid"/);
const unknown = await open({ tidings: url });
assert.deepEqual([unknown.status, unknown.errors], [200, []]);
process.exit(0);
