// Shows the last 50 messages and all new ones, who is online, and who is typing.
import { $, client, element, timestamp, user } from "../../lib/page/common.js";
import { send } from "./send.js";

const TYPING_TIMEOUT_MS = 2000;

/** @type {Set<string>} */
let online = new Set();
let typingTimer = 0;

client.subscribe("chat", { id: "tea" }, {
  last: 50,
  onEvent(name, data) {
    if (name === "message") return showMessage(data);
    if (name === "typing") return showTyping(data.user);
    if (name === "presence:here") online = new Set(data.users);
    if (name === "presence:join") online.add(data.user);
    if (name === "presence:leave") online.delete(data.user);
    $("#online").textContent = [...online].sort().join(", ");
  },
  onReset: () => $("#messages").replaceChildren(),
});

$("input").placeholder = `Write as ${user}`;
$("input").oninput = () => client.socket.volatile.emit("typing", { room: "chat:tea" });
$("form").onsubmit = async (event) => {
  event.preventDefault();
  const text = $("input").value;
  const pending = element("div", `Sending: ${text}`);
  $("#pending").append(pending);
  $("form").reset();
  await send(text).finally(() => pending.remove());
};

/** @param {{ author: string, text: string, sentAt: number }} message */
function showMessage({ author, text, sentAt }) {
  const item = element("li", element("b", author), element("p", text), timestamp(sentAt));
  item.classList.toggle("highlighted", author === user);
  $("#messages").append(item);
}

/** @param {string} author */
function showTyping(author) {
  $("#typing").textContent = `· ${author} is typing…`;
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => $("#typing").replaceChildren(), TYPING_TIMEOUT_MS);
}
