// An HTTP server that plays a backend or an identity provider.
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

/**
 * Returns the settings for logins through a route of this process. A test that connects many clients
 * at once can keep that route from answering for longer than the default timeouts.
 */
export const patientForwardAuth = (url) => `auth.connect_timeout = "1m"\nauth.forward = { url = "${url}", timeout = "1m" }\n`;

/** Returns the body of a hook's response that allows each event of the request `body`. */
export const allowAll = (body) => ({ results: JSON.parse(body).events.map(({ id }) => ({ id })) });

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
