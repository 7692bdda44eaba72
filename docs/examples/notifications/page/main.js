// Builds the inbox and its unread count from the user's earlier and live events.
import { $, client, element, post, timestamp } from "../../lib/page/common.js";

/** @type {{ id: number, text: string, sentAt: number }[]} Newest first. */
let notifications = [];
let lastReadId = 0;

client.subscribe("inbox", {}, {
  last: 100,
  onEvent(name, data) {
    if (name === "notification") notifications.unshift(data);
    if (name === "read") lastReadId = Math.max(lastReadId, data.upToId);
    render();
  },
  onReset() {
    notifications = [];
    lastReadId = 0;
    render();
  },
});

$("#export").onclick = () => post("/exports");
$("#read").onclick = () => post("/read", { upToId: notifications[0]?.id ?? 0 });

/** @returns {void} */
function render() {
  const items = notifications.map(({ id, text, sentAt }) => {
    const item = element("li", element("p", text), timestamp(sentAt));
    item.classList.toggle("highlighted", id > lastReadId);
    return item;
  });
  $("#inbox").replaceChildren(...items);
  $("#unread").textContent = String(notifications.filter(({ id }) => id > lastReadId).length);
}
