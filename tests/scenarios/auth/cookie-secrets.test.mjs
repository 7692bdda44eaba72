// The rotation of `auth.secrets`, as that setting describes it.
// needs: nodes=2
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { tryLogin } from "../../clients/lib/clients.mjs";
import { startCluster } from "../../clients/lib/node.mjs";

const [OLD, NEW] = ["the old secret of the cookies", "the new secret of the cookies"];
const PASSWORD = "the password of ann";
const configWith = (...secrets) => `auth.secrets = ${JSON.stringify(secrets)}\n`;

check("every node accepts every node's cookies after each reload", async (defer) => {
  const nodes = await startCluster(defer, 2, configWith(OLD));
  assert.equal((await nodes[0].run(["user", "add", "ann", "--password-stdin"], PASSWORD)).code, 0);
  const createCookie = async (node) => {
    const body = JSON.stringify({ username: "ann", password: PASSWORD });
    const headers = { "content-type": "application/json" };
    const response = await fetch(`${node.url}/auth/login`, { method: "POST", headers, body });
    return response.headers.get("set-cookie")?.split(";")[0];
  };
  const logIn = (node, cookie) => tryLogin(node, {}, { extraHeaders: { cookie } });
  const reload = async (node, secrets) => {
    writeFileSync(`${node.home}/tidings.toml`, configWith(...secrets));
    assert.equal((await node.run(["reload"])).code, 0);
  };

  const oldCookie = await until("the user has reached the other node", () => createCookie(nodes[1]));
  let newCookie;
  for (const secrets of [[OLD, NEW], [NEW, OLD]]) {
    for (const reloaded of nodes) {
      await reload(reloaded, secrets);
      newCookie = await createCookie(reloaded);
      for (const node of nodes) assert.deepEqual([await logIn(node, oldCookie), await logIn(node, newCookie)], ["ann", "ann"]);
    }
  }
  await reload(nodes[0], [NEW]);
  assert.deepEqual([await logIn(nodes[0], oldCookie), await logIn(nodes[0], newCookie)], ["!invalid_session", "ann"]);
});

await runChecks();
