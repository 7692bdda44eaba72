// The routes of routes.json, and requests to them.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import { text } from "node:stream/consumers";
import { API_KEY } from "../../clients/lib/node.mjs";

const HEADERS = { authorization: `Bearer ${API_KEY}` };
const { routes } = JSON.parse(readFileSync(new URL("../../../daemon/src/http/private/routes.json", import.meta.url), "utf8"));

export const ROUTES = new Map(routes.map((route) => [route.call, route]));

/** Returns an agent with one open connection, which the node has accepted. */
export async function openConnection(node) {
  const agent = new http.Agent({ keepAlive: true });
  // An invalid emit has no effect, and leaves the connection on the path that serves emits.
  const request = http.request(`${node.privateUrl}/api/v1/emit`, { method: "POST", agent, headers: HEADERS });
  const [response] = await once(request.end("{}"), "response");
  await text(response);
  return agent;
}

/**
 * Sends a request on a connection of its own, which it offers to keep alive. `agent` supplies that connection.
 * With `heldUntil`, only the headers are sent before that promise resolves. The node waits for the body.
 * `written` resolves once the kernel has the request, even if the node is paused.
 * `reply` resolves to `{status, closes, text, body}`, or to `{failure}` if the connection fails.
 */
export function sendRequest(node, call, { params = [], query, body }, { heldUntil, agent = new http.Agent({ keepAlive: true }) } = {}) {
  const { method, path } = ROUTES.get(call);
  const values = params.values();
  const url = new URL(path.replaceAll(/\{\w+\}/g, () => encodeURIComponent(values.next().value)), node.privateUrl);
  url.search = new URLSearchParams(query);
  const request = http.request(url, { method, agent, headers: HEADERS });
  const written = new Promise((resolve) => request.on("finish", resolve).on("close", resolve));
  const reply = new Promise((resolve, reject) => request.on("response", resolve).on("error", reject))
    .then(readReply)
    .catch((error) => ({ failure: error.code ?? error.message }))
    .finally(() => agent.destroy());
  const end = () => request.end(body && `${JSON.stringify(body)}\n`);
  if (heldUntil) {
    request.setHeader("transfer-encoding", "chunked").flushHeaders();
    heldUntil.then(end, end);
  } else {
    end();
  }
  return { written, reply };
}

async function readReply(response) {
  const content = await text(response);
  const isJson = content !== "" && response.headers["content-type"]?.includes("json");
  // A stream's later lines report a drain, and are not the result of the emit.
  const body = isJson ? JSON.parse(response.headers["content-type"].includes("ndjson") ? content.split("\n")[0] : content) : {};
  return { status: response.statusCode, closes: response.headers.connection === "close", text: content.trim(), body };
}
