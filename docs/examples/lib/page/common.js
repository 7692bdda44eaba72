// What all pages share: the user, the client, requests to the backend, and DOM helpers.
import { connect } from "@tidings/client";

export const user = new URLSearchParams(location.search).get("user") ?? "ann";

export const client = connect(import.meta.env.GATEWAY, {
  getToken: () => post("/token"),
  onError: showError,
  transports: ["websocket"],
});

client.onStatus((status) => {
  Object.assign($("[role=status]"), { textContent: status, className: status });
});
client.socket.on("connect", () => $("[role=alert]").replaceChildren());
addEventListener("click", () => $("[role=alert]").replaceChildren());
addEventListener("unhandledrejection", (event) => {
  event.preventDefault();
  showError(event.reason);
});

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

/** @param {string} selector @returns {HTMLElement} */
export function $(selector) {
  return document.querySelector(selector);
}

/** @param {string} tag @param {...(Node | string)} children @returns {HTMLElement} */
export function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

/** @param {number} epochMs @returns {HTMLElement} */
export function timestamp(epochMs) {
  return element("time", new Date(epochMs).toLocaleTimeString());
}

/** @param {{ message: string }} error */
export function showError({ message }) {
  $("[role=alert]").textContent = message;
}
