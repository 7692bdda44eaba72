// The routes of routes.json, and requests to them.
import { readFileSync } from "node:fs";
import http from "node:http";
import { text } from "node:stream/consumers";
import { API_KEY } from "../lib/node.mjs";

const { routes } = JSON.parse(readFileSync(new URL("../../../daemon/src/http/private/routes.json", import.meta.url), "utf8"));

export const ROUTES = new Map(routes.map((route) => [route.call, route]));

/**
 * Sends a request on a connection of its own, which it offers to keep alive.
 * With `heldUntil`, only the headers are sent before that promise resolves. The node waits for the body.
 * `written` resolves once the kernel has the request, even if the node is paused.
 * `reply` resolves to `{status, closes, text, body}`, or to `{failure}` if the connection fails.
 */
export function sendRequest(node, call, { params = [], query, body }, heldUntil) {
  const { method, path } = ROUTES.get(call);
  const values = params.values();
  const url = new URL(path.replaceAll(/\{\w+\}/g, () => encodeURIComponent(values.next().value)), node.privateUrl);
  url.search = new URLSearchParams(query);
  const agent = new http.Agent({ keepAlive: true });
  const request = http.request(url, { method, agent, headers: { authorization: `Bearer ${API_KEY}` } });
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
