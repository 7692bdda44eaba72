// The request of a client at a node's own port behaves as that of a stock Socket.IO server.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { Server as StockServer } from "socket.io";
import { connectClient, newApplication, startServer } from "../../clients/adapter/support.mjs";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, startNode } from "../../clients/lib/node.mjs";

process.env.TIDINGS_API_KEY = API_KEY;

async function startStock(defer) {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const io = new StockServer(http);
  defer(() => io.close());
  return { io, url: `http://127.0.0.1:${http.address().port}` };
}

async function startLinked(defer) {
  const node = await startNode(defer, "");
  const { io, linked } = await startServer(defer, "server", { tidings: node.privateUrl, application: newApplication() });
  await linked;
  return { io, url: node.url };
}

for (const start of [startStock, startLinked]) {
  for (const transport of ["websocket", "polling"]) {
    check(`${start.name}, ${transport}: the signal and the distinct headers`, async (defer) => {
      const server = await start(defer);
      let signal;
      server.io.engine.use((request, _response, next) => {
        signal ??= request.signal;
        request.socket.setKeepAlive(true).setNoDelay(true);
        // Reading the body to its end destroys the request, which is no abort.
        if (request.method === "GET") request.resume();
        next();
      });
      const extraHeaders = { "X-Team": "tea", constructor: "none" };
      const { client, socket } = await connectClient(defer, server, { transports: [transport], extraHeaders });
      const { headers, headersDistinct, httpVersionMajor } = socket.request;
      assert.deepEqual([headersDistinct["x-team"], headersDistinct.constructor, httpVersionMajor], [["tea"], ["none"], 1]);
      assert.deepEqual(Object.keys(headersDistinct), Object.keys(headers));
      assert.equal(signal.aborted, false);

      client.io.engine.close();
      await once(socket, "disconnect");
      if (transport === "websocket") return until("the signal aborts", () => signal.aborted);
      await new Promise(setImmediate);
      assert.equal(signal.aborted, false);
    });
  }
}

await runChecks();
