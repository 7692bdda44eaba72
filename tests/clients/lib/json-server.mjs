// An HTTP server that plays a backend or an identity provider.
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

/** Serves `handler(request, body)`, which returns `[status, JSON body, headers]`. Returns the URL. */
export async function serveJson(defer, handler) {
  const server = createServer(async (request, response) => {
    const [status, body, headers] = await handler(request, await text(request));
    response.writeHead(status, { "content-type": "application/json", ...headers });
    response.end(typeof body === "string" ? body : JSON.stringify(body));
  });
  defer(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}
