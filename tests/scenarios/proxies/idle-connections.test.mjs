// A proxy never reuses a connection that the node has closed as idle.
// needs: long
import assert from "node:assert/strict";
import { connect } from "node:net";
import { check, once, runChecks, sleep } from "../../clients/lib/check.mjs";
import { startNode } from "../../clients/lib/node.mjs";

/** Just above the default of `keepalive` in Caddy's `reverse_proxy`, which is two minutes. */
const PROXY_IDLE_MS = 121_000;

check("both listeners keep an idle connection for longer than proxies do", async (defer) => {
  const node = await startNode(defer, "");
  await Promise.all([node.url, node.privateUrl].map(async (url) => {
    const socket = connect(Number(new URL(url).port), "127.0.0.1");
    defer(() => socket.destroy());
    for (const idleMs of [0, PROXY_IDLE_MS]) {
      await sleep(idleMs);
      assert.ok(socket.writable, `${url} closed the connection`);
      socket.write("GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n");
      await once(socket.resume(), "data");
    }
  }));
});

await runChecks({ deadlineMs: 2 * PROXY_IDLE_MS });
