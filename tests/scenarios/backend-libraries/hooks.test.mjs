// `verifyHook` and `verify_hook`, with requests that a real node has signed.
// needs: nodes=2
import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { Random } from "../../clients/lib/random.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { API_KEY, atExit, startNode } from "../../clients/lib/node.mjs";
import { LANGUAGES, library, pathOf, PYTHON } from "./backends.mjs";
import { run } from "./support.mjs";

const secret = "what both sides know, é";
let signed;
const url = await serveJson(atExit, ({ headers }, body) => {
  signed = { body, signature: headers["tidings-signature"], secret };
  return [200, { results: [] }];
});
const node = await startNode(atExit, `[[hooks]]\nurl = "${url}"\nsecret = "${secret}"\nevents = ["say"]`);
await (await connectClient(node, await node.session("ann"))).emitWithAck("say", "čaj 🍵");

for (const { name, hooks } of LANGUAGES) {
  const verify = (changes) => hooks.verifyHook({ ...signed, ...changes });

  check(`${name}: a node's request gives its events`, async () => {
    assert.deepEqual((await verify()).map(({ event, user, args }) => [event, user, args]), [["say", "ann", ["čaj 🍵"]]]);
  });

  check(`${name}: the time may differ by five minutes`, async () => {
    const verifyAt = (seconds) => {
      const time = Math.floor(Date.now() / 1000) + seconds;
      return verify({ signature: `t=${time},v1=${createHmac("sha256", secret).update(`${time}.${signed.body}`).digest("hex")}` });
    };
    for (const seconds of [-270, 299]) await verifyAt(seconds);
    for (const seconds of [-301, 330]) await assert.rejects(verifyAt(seconds), { name: "HookError", message: /clocks/ });
  });

  check(`${name}: any change to the body, signature or secret is rejected`, async () => {
    for (const signature of [null, "", "t=,v1=", `${signed.signature}\n`]) await assert.rejects(verify({ signature }), { name: "HookError" });
    const random = new Random(1);
    for (let round = 0; round < 500; round++) {
      const field = random.pick(["body", "signature", "secret"]);
      const characters = [...signed[field]];
      characters.splice(random.pick([...characters.keys()]), random.pick([0, 1, 9]), random.pick(["", ..."0af,=.t -é٣\n"]));
      const changed = characters.join("");
      if (changed !== signed[field]) await assert.rejects(verify({ [field]: changed }), { name: "HookError" }, changed);
    }
  });

  check(`${name}: a missing secret or a parsed body is the program's error`, async () => {
    for (const changes of [{ secret: "" }, { secret: null }, { body: JSON.parse(signed.body) }]) {
      await assert.rejects(verify(changes), { name: "TypeError" });
    }
  });
}

check("Python: a client's long number or deep nesting fails no hook request, history or acknowledgement", async (defer) => {
  let request;
  const url = await serveJson(defer, ({ headers }, body) => {
    request = { BODY: body, SIGNATURE: headers["tidings-signature"], SECRET: secret };
    return [200, { results: [] }];
  });
  const node = await startNode(defer, `[[hooks]]\nurl = "${url}"\nsecret = "${secret}"\nevents = ["say"]`);
  const socket = await connectClient(node, await node.session("ann"));
  const values = `${"9".repeat(5000)},${"[".repeat(995)}{"a":1}${"]".repeat(995)}`;
  socket.io.engine.send(`2["say",${values}]`);
  socket.io.on("packet", ({ id }) => id !== undefined && socket.io.engine.send(`3${id}[[${values}]]`));
  await until("the hook is called", () => request);
  const headers = { authorization: `Bearer ${API_KEY}` };
  const stored = await fetch(`${node.privateUrl}/api/v1/emit`, { method: "POST", headers, body: `{"room":"trades:bob","event":"note","args":[${values}]}` });
  assert.equal(stored.status, 202, await stored.text());
  await run(PYTHON, [pathOf("decoding.py")], { env: { ...request, TIDINGS_URL: node.privateUrl, TIDINGS_API_KEY: API_KEY } });
});

check("JavaScript: the body can be bytes", async () => {
  for (const body of [Buffer.from(` ${signed.body}`).subarray(1), new TextEncoder().encode(signed.body).buffer]) {
    assert.equal((await library.verifyHook({ ...signed, body })).length, 1);
  }
});

await runChecks();
