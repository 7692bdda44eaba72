// A rolling restart. A node waits 6 s for its servers to move, so no other check may block this process.
// needs: nodes=3
import assert from "node:assert/strict";
import { WebSocketServer } from "ws";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, BACKPLANE, startCluster } from "../../clients/lib/node.mjs";
import { connectClient, eventsUntilEnd, newApplication, roundTrip, startServer, startTap } from "../../clients/adapter/support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const range = (count) => [...Array(count).keys()];

check("graceful restarts lose, repeat and reorder nothing", async (cleanup) => {
  const nodes = await startCluster(atExit, 3, "", BACKPLANE);
  const [all, balancer] = [nodes.map((node) => node.privateUrl), await startTap(cleanup, nodes[0].privateUrl)];
  const application = newApplication();
  const servers = await Promise.all([
    startServer(cleanup, "adapter", { tidings: all, application }),
    startServer(cleanup, "adapter", { tidings: balancer.url, application }),
    // This option keeps the clients in the process.
    startServer(cleanup, "server", { tidings: all, application, wsEngine: WebSocketServer }),
  ]);
  const members = await Promise.all(servers.map((server) => connectClient(cleanup, server)));
  servers.forEach(({ io }, nth) => io.on("relayed", (...args) => members[nth].socket.emit("number", ...args)));
  const errors = [];
  servers[0].io.of("/").adapter.on("error", (error) => errors.push(error));
  let sent = 0;
  const timer = setInterval(() => {
    for (const [sender, { io }] of servers.entries()) {
      members[sender].socket.broadcast.emit("number", sender, sent);
      io.serverSideEmit("relayed", sender, sent + 1);
    }
    sent += 2;
  }, 2);
  cleanup(() => clearInterval(timer));
  for (const [nth, node] of nodes.entries()) {
    balancer.target = all[(nth + 1) % 3];
    // The first new link is slow to open.
    balancer.connectDelayMs = nth === 0 ? 1200 : 0;
    await node.restart();
  }
  clearInterval(timer);
  assert.deepEqual(errors, []);
  for (const [nth, member] of members.entries()) {
    await roundTrip(servers[nth]);
    const events = await eventsUntilEnd(servers[nth], member);
    for (const sender of range(3).filter((other) => other !== nth)) {
      assert.deepEqual(events.filter(([, from]) => from === sender).map(([, , number]) => number), range(sent));
    }
  }
});

await runChecks();
