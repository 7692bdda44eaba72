// Shows the last 50 messages and all new ones, who is online or away, and who is typing.
import { $, client, element, post, timestamp, user } from "../../lib/page/common.js";
import { send } from "./send.js";

const TYPING_TIMEOUT_MS = 2000;

let typingTimer = 0;

const chat = client.subscribe("chat", { id: "tea" }, {
  last: 50,
  onEvent(name, data) {
    if (name === "message") showMessage(data);
    if (name === "typing") showTyping(data.user);
  },
  onPresence: ({ members }) => ($("#online").textContent = members.map(describeMember).join(", ")),
  onReset: () => $("#messages").replaceChildren(),
});

document.onvisibilitychange = reportVisibility;
reportVisibility();

$("#kill").onclick = () => post("/kill");
$("input").placeholder = `Write as ${user}`;
$("input").oninput = () => chat.send("typing");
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

function reportVisibility() {
  chat.setPresence({ status: document.hidden ? "away" : "active" });
}

/** @param {import("@tidings/client").Member} member @returns {string} */
function describeMember({ user, state }) {
  return state?.status === "away" ? `${user} (away)` : user;
}

/** @param {string} author */
function showTyping(author) {
  $("#typing").textContent = `· ${author} is typing…`;
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => $("#typing").replaceChildren(), TYPING_TIMEOUT_MS);
}
