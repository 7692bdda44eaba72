// Checks the node's part in running behind a proxy or balancer.
import assert from "node:assert/strict";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { API_KEY, Node, startNode } from "../../clients/lib/node.mjs";

check("a proxy's Basic credentials neither hide an admin's session nor replace it", async (defer) => {
  const node = await startNode(defer, "");
  const [origin, password, authorization] = [node.privateUrl, "a long password of a test", `Basic ${btoa("ops:door")}`];
  await node.run(["admin", "add", "root", "--password-stdin"], password);
  const login = await fetch(`${origin}/admin/login`, {
    method: "POST",
    headers: { origin, authorization, "content-type": "application/json" },
    body: JSON.stringify({ username: "root", password }),
  });
  const cookie = login.headers.get("set-cookie").split(";")[0];
  const admin = { cookie, "x-admin-proof": (await login.json()).proof };
  const status = async (headers) => (await fetch(`${origin}/api/v1/sockets`, { headers })).status;
  assert.equal(await status({ ...admin, authorization }), 200);
  assert.equal(await status({ cookie, authorization }), 403);
  assert.equal(await status({ authorization }), 401);
  assert.equal(await status({ ...admin, authorization: "bearer wrong" }), 401);
  assert.equal(await status({ cookie, authorization: `Bearer ${API_KEY}` }), 200);
});

check("`check` warns about ACME only in a cluster", async (defer) => {
  const acme = '[acme]\nterms_agreed = true\ndomains = ["live.example.com"]\ndirectory = "https://127.0.0.1:1/directory"';
  for (const [config, isClustered, warns] of [[acme, true, true], [acme, false, false], ["", true, false]]) {
    const node = new Node(defer, config);
    if (isClustered) node.joinCluster(0, []);
    const { code, stdout, stderr } = await node.run(["check"]);
    assert.deepEqual([code, (stdout + stderr).includes("acme.domains is set in a cluster")], [0, warns], stdout + stderr);
  }
});

await runChecks();
