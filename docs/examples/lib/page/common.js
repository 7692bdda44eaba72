// What the pages with the demo login share: the user, the client, requests to the backend, and DOM helpers.
import { connect } from "@tidings/client";
import { $, showError, showStatus } from "./dom.js";

export * from "./dom.js";

export const user = new URLSearchParams(location.search).get("user") ?? "ann";

export const client = connect(import.meta.env.GATEWAY, {
  getToken: () => post("/token"),
  onError: showError,
  transports: ["websocket"],
});

client.onStatus(showStatus);
client.socket.on("connect", () => $("[role=alert]").replaceChildren());

/** @param {string} path @param {object} [body] @returns {Promise<string>} The response's body. */
export async function post(path, body = {}) {
  const response = await fetch(`/api${path}`, {
    method: "POST",
    headers: { "content-type": "application/json", "x-user": user },
    body: JSON.stringify(body),
  });
  if (!response.ok) throw new Error(await response.text());
  return response.text();
}
