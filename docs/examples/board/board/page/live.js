// Keeps the list equal to the database when events and reloads overlap, or a reload fails.
const live = document.querySelector("#live");
const reloadList = () => live.dispatchEvent(new Event("reload"));
const reloadPage = () => location.reload();
let isConnected, hasFailed, retry;

function showStatus() {
  document.querySelector("#status").textContent = isConnected && !hasFailed ? "" : "Connecting…";
}

function setConnected({ type }) {
  isConnected = type === "tidings:connect";
  showStatus();
}

live.addEventListener("htmx:sseBeforeMessage", (event) => {
  const { id } = new DOMParser().parseFromString(event.detail.data, "text/html").body.firstElementChild;
  // The last reload was ahead of the relay, or the relay has repeated a row.
  if (document.getElementById(id)) event.preventDefault();
  // The response on its way may be older than this event. htmx queues one more request behind it.
  if (live.classList.contains("htmx-request")) reloadList();
});

live.addEventListener("htmx:afterRequest", ({ target, detail }) => {
  if (target !== live) return;
  clearTimeout(retry);
  hasFailed = !detail.successful;
  if (detail.xhr.status === 404) reloadPage(); // removed or logged out
  else if (hasFailed) retry = setTimeout(reloadList, 2000);
  showStatus();
});

live.addEventListener("htmx:sseOpen", ({ detail: { source } }) => {
  source.addEventListener("tidings:connect", setConnected);
  source.addEventListener("tidings:rooms:lost", reloadPage);
});

live.addEventListener("htmx:sseError", (event) => {
  setConnected(event);
  // The browser does not say why it gave up. The list's response shows whether the user still has access.
  if (event.detail.source.readyState === EventSource.CLOSED) reloadList();
});
