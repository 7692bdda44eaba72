// Servers that the node cannot understand, without the package's help: each is told why.
//   node link/strangers.mjs URL      the key comes from TIDINGS_API_KEY
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { folder } from "./installed.mjs";

const require = createRequire(`${folder}/package.json`);
const { encode, decode } = require("@msgpack/msgpack");
const { WebSocket } = require("ws");

const url = `${process.argv[2].replace("http", "ws")}/api/v1/link`;
const headers = { authorization: `Bearer ${process.env.TIDINGS_API_KEY}` };

// What the node answers to these bytes: the code and the reason with which it ends the link.
const told = (...messages) =>
  new Promise((resolve, reject) => {
    const link = new WebSocket(url, { headers });
    link.on("error", reject);
    link.on("close", (code, reason) => resolve(`${code} ${reason}`));
    link.once("message", (bytes) => {
      assert.equal(decode(bytes)[0].hello.protocol, 5);
      for (const message of messages) link.send(message);
    });
  });

const ready = (fields) => encode([{ ready: { protocol: 1, id: "stranger", ...fields } }]);

for (const protocol of [0, 2, 4, 99]) {
  const advice = "use the @tidings/socket.io of this node's version";
  assert.equal(await told(ready({ protocol })), `1002 protocol ${protocol} is not spoken here, only 1 and 5; ${advice}`);
}
assert.equal(await told(encode([{ done: { n: 1 } }])), "1002 the first word must be ready, with an id");
assert.equal(await told(ready({ id: "" })), "1002 the first word must be ready, with an id");
assert.match(await told(ready(), encode([{ dance: {} }])), /^1002 not understood: .*dance/);
assert.match(await told(ready(), Buffer.from("hello")), /^1002 not understood: /);
assert.equal(await told(ready(), encode([{ bye: {} }])), "1000 the backend left");
