// Keeps the list equal to the database when events and reloads overlap, or a request fails.
const RETRY_MS = 2000;
const live = document.querySelector("#live");
const list = document.querySelector("#tasks");
const reloadList = () => live.dispatchEvent(new Event("reload"));
const reloadPage = () => location.assign(location.pathname);
let isConnected, hasFailed, retry;

function showStatus() {
  document.querySelector("#status").textContent = isConnected && !hasFailed ? "" : "Connecting…";
}

function setConnected({ type }) {
  isConnected = type === "tidings:connect";
  showStatus();
}

list.addEventListener("tidings:connect", setConnected);
list.addEventListener("htmx:sse:before:connection", setConnected);
list.addEventListener("tidings:rooms:lost", reloadPage);
// After a logout, htmx would try to resume the stream for ever.
list.addEventListener("tidings:disconnect", ({ detail }) => JSON.parse(detail.data).reconnect || reloadPage());
// The list's response shows whether the user still has access.
list.addEventListener("htmx:sse:error", ({ detail }) => detail.status && reloadList());

list.addEventListener("htmx:sse:before:message", (event) => {
  const { data, event: name } = event.detail.message;
  if (name) return;
  const { id } = new DOMParser().parseFromString(data, "text/html").body.firstElementChild;
  // The last reload was ahead of the relay, or the relay has repeated a row.
  if (document.getElementById(id)) event.preventDefault();
  // The response on its way may be older than this event. htmx queues one more request behind it.
  if (live.classList.contains("htmx-request")) reloadList();
});

// htmx reopens only a stream that has been open before.
list.addEventListener("htmx:finally:request", ({ target, detail: { ctx } }) => {
  if (target !== list || ctx.response?.raw.ok) return;
  reloadList();
  setTimeout(() => list.dispatchEvent(new Event("connect")), RETRY_MS);
});

live.addEventListener("htmx:finally:request", ({ target, detail: { ctx } }) => {
  if (target !== live) return;
  clearTimeout(retry);
  hasFailed = !ctx.response?.raw.ok || ctx.text === undefined;
  if (ctx.response?.status === 404) reloadPage(); // removed or logged out
  else if (hasFailed) retry = setTimeout(reloadList, RETRY_MS);
  showStatus();
});
