// The last id of an ended login does not end the next login's stream.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { atExit, startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { requestStream } from "./stream.mjs";

const CHANNEL = '[channels.news]\nrooms = ["news"]\nclass = "recoverable"\n';
const nodes = await startCluster(atExit, 2, CHANNEL + JWT_CONFIG);

/** Opens a stream and lets `end` end it. Returns a function that presents its last id with a token. */
async function endStream(defer, node, token, end) {
  const url = `${node.url}/events`;
  const stream = await requestStream(defer, url, token);
  await stream.waitFor("connect");
  await end();
  assert.deepEqual(await stream.waitFor("disconnect"), { reason: "server_disconnect", reconnect: false });
  return (next) => requestStream(defer, url, next, stream.id);
}

async function expectFreshStart(stream) {
  assert.equal(stream.status, 200);
  assert.equal((await stream.waitFor("connect")).recovered, false);
}

for (const [index, node] of nodes.entries()) {
  const LOGINS = {
    session: async (user) => (await nodes[0].session(user)).sessionID,
    token: (user) => hs256({ sub: user }).token,
  };
  for (const [kind, logIn] of Object.entries(LOGINS)) {
    check(`a ${kind} that is logged out at node ${index}`, async (defer) => {
      const user = `${kind}-${index}`;
      const token = await logIn(user);
      const path = kind === "session" ? `/sessions/${token}` : `/users/${user}/sessions`;
      const reopen = await endStream(defer, nodes[0], token, () => node.api("DELETE", path));
      assert.equal((await reopen(token)).status, 204);
      for (const next of [user, "other"]) await expectFreshStart(await reopen(await logIn(next)));
    });
  }
}

check("a credential that the application gives to another user", async (defer) => {
  let id = "ann";
  const url = await serveJson(defer, () => [200, { id }]);
  const node = await startNode(defer, `${CHANNEL}[auth.forward]\nurl = "${url}"\nrecheck = "500ms"\ncache = "0s"\n`);
  const reopen = await endStream(defer, node, "opaque", () => (id = "bob"));
  await expectFreshStart(await reopen("opaque"));
});

check("a backend's disconnect stays final with a new token", async (defer) => {
  const disconnect = () => nodes[0].api("POST", "/users/eve/disconnect", {});
  const reopen = await endStream(defer, nodes[0], hs256({ sub: "eve" }).token, disconnect);
  assert.equal((await reopen(hs256({ sub: "eve", jti: "next" }).token)).status, 204);
});

await runChecks();
