// No client is served in the process if the node requires sessions, because it could not check theirs:
//   node link/sessions-required.mjs URL            of a node with auth.mode = "session"
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { io as connect } from "socket.io-client";
import parser from "socket.io-msgpack-parser";
import { dependency, listen, nextEvent, Server, warnings } from "./own-port-kit.mjs";

const [tidings] = process.argv.slice(2);
const { WebSocket } = dependency("ws");
const status = async (url, version) => (await fetch(`${url}/socket.io/?EIO=${version}&transport=polling`)).status;
const assertOneWarning = (name) => {
  const [warning, ...others] = warnings.splice(0);
  assert.deepEqual([warning.includes(name), warning.includes("auth.mode"), others], [true, true, []], warning);
};

/** Does not wait for the link: the first client arrives before the node has said that it requires sessions. */
async function start(options) {
  const { http, url } = await listen();
  const io = new Server(http, { tidings, ...options });
  io.on("connection", () => assert.fail("a client without a session was served"));
  return { io, url };
}

const old = await start({ allowEIO3: true });
assert.deepEqual([await status(old.url, 3), await status(old.url, 3), await status(old.url, 4)], [400, 400, 200]);
const [error] = await once(new WebSocket(`${old.url}/socket.io/?EIO=3&transport=websocket`), "error");
assert.match(error.message, /400/);
assertOneWarning("allowEIO3");
await old.io.close();

const packed = await start({ parser });
assert.deepEqual([await status(packed.url, 4), await status(packed.url, 4)], [403, 403]);
assertOneWarning("parser");
await packed.io.close();

// These clients can go to the node instead, which checks them.
const named = await start();
named.io.engine.generateId = () => "ann";
const client = connect(named.url, { reconnection: false });
assert.match((await nextEvent(client, "connect_error"))[0].message, /session/);
assertOneWarning("generateId");
await named.io.close();

const engine = new (dependency("engine.io").Server)();
const { url } = await listen(createServer((...args) => engine.handleRequest(...args)));
new Server({ tidings }).bind(engine);
assert.equal(await status(url, 4), 403);
assertOneWarning("io.bind");
process.exit(0);
