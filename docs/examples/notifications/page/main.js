// Builds the inbox and its unread count from the user's earlier and live events.
import { $, client, element, post, timestamp } from "../../lib/page/common.js";

const KEPT_EVENTS = 100;

/** @type {{ name: string, data: any }[]} Newest first. An open tab keeps only those that a new one gets. */
let events = [];

client.subscribe("inbox", {}, {
  last: KEPT_EVENTS,
  onEvent(name, data) {
    events = [{ name, data }, ...events].slice(0, KEPT_EVENTS);
    render();
  },
  onReset() {
    events = [];
    render();
  },
});

/** @param {string} name @returns {any[]} */
const dataOf = (name) => events.filter((event) => event.name === name).map(({ data }) => data);

$("#export").onclick = () => post("/exports");
$("#read").onclick = () => post("/read", { upToId: dataOf("notification")[0]?.id ?? 0 });

/** @returns {void} */
function render() {
  const notifications = dataOf("notification");
  const lastReadId = Math.max(0, ...dataOf("read").map(({ upToId }) => upToId));
  const items = notifications.map(({ id, text, sentAt }) => {
    const item = element("li", element("p", text), timestamp(sentAt));
    item.classList.toggle("highlighted", id > lastReadId);
    return item;
  });
  $("#inbox").replaceChildren(...items);
  const unread = notifications.filter(({ id }) => id > lastReadId).length;
  $("#unread").textContent = unread < KEPT_EVENTS ? String(unread) : `${KEPT_EVENTS - 1}+`;
  $("#read").disabled = unread === 0;
}
