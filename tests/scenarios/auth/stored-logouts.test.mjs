// A logout that has succeeded keeps offline clients from recovering after a restart.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { statSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { Node, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = `${JWT_CONFIG}[channels.news]\nrooms = ["news"]\nclass = "recoverable"\n`;

async function offlineMember(node, auth) {
  const socket = await connectClient(node, auth);
  await subscribe(socket, "news");
  await takeOffline(node, socket);
  return socket;
}

async function recoversWith(node, socket, auth) {
  socket.auth = auth;
  assert.equal(await reconnect(node, socket), "connected");
  return socket.recovered;
}

// A logout takes two writes, whose sizes vary. These limits let the first one fail, or the second, or neither.
for (let bytes = 0; bytes < 600; bytes += 50) {
  check(`a logout on a disk that fails after ${bytes} bytes`, async (defer) => {
    const node = new Node(defer, CONFIG);
    // With SIGXFSZ ignored, a write beyond RLIMIT_FSIZE fails with EFBIG; see setrlimit(2).
    node.program = join(node.home, "tidings");
    const script = `#!/bin/sh\ntrap '' XFSZ\nexec "${resolve(process.env.TIDINGS_BINARY)}" "$@"\n`;
    writeFileSync(node.program, script, { mode: 0o700 });
    await (await node.start()).waitUntilReady();
    const socket = await offlineMember(node, hs256({ sub: "ann" }));

    const limit = statSync(join(node.home, "data/store/sled/db")).size + bytes;
    execFileSync("prlimit", [`--pid=${node.child.pid}`, `--fsize=${limit}`]);
    // A node whose store has failed exits by itself.
    const response = await node.request("DELETE", "/api/v1/users/ann/sessions").catch(() => undefined);
    if (node.child.exitCode === null && node.child.signalCode === null) await node.stop("SIGKILL");
    await (await node.start()).waitUntilReady();
    if (!response?.ok) await node.api("DELETE", "/users/ann/sessions");
    assert.equal(await recoversWith(node, socket, hs256({ sub: "ann" })), false);
  });
}

check("logouts on the command line while the node is stopped", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const run = async (...args) => {
    const { code, stderr } = await node.run(args, "a password of the test\n");
    assert.equal(code, 0, stderr);
  };
  const sockets = [];
  for (const user of ["bob", "cy"]) await run("user", "add", user, "--password-stdin");
  for (const user of ["ann", "ann", "bob", "cy"]) sockets.push(await offlineMember(node, await node.session(user)));
  await node.stop();
  await run("session", "revoke", "--", sockets[0].auth.sessionID);
  await run("user", "passwd", "bob", "--password-stdin");
  await run("user", "remove", "cy");
  await (await node.start()).waitUntilReady();

  const recovered = [];
  for (const socket of sockets) recovered.push(await recoversWith(node, socket, await node.session(socket.auth.userId)));
  assert.deepEqual(recovered, [false, true, false, false]);
  for (const socket of sockets) {
    await takeOffline(node, socket);
    assert.ok(await recoversWith(node, socket, socket.auth), "a socket from after the logout recovers");
  }
});

await runChecks();
