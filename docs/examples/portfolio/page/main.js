// The forms, and the choice between the login and the dashboard.
import { $, element, showError } from "../../lib/page/dom.js";
import { request, requestWithRetries } from "./api.js";
import { followAccount } from "./live.js";
import { showDashboard, showLogin } from "./view.js";

$("#login").onsubmit = async (event) => {
  event.preventDefault();
  try {
    await request("POST", event.submitter.value, Object.fromEntries(new FormData(event.target)));
    location.reload(); // leaves nothing of the previous user
  } catch (error) {
    showError(error.status === 401 ? { message: "Wrong name or password." } : error);
  }
};

/** @param {SubmitEvent} event @param {string} userId */
async function submitOrder(event, userId) {
  event.preventDefault();
  const [side, symbol, quantity] = [event.submitter.value, $("#symbol").value, $("#quantity").valueAsNumber];
  const pending = $("#pending").appendChild(element("div", `Sending: ${side} ${quantity} ${symbol}…`));
  try {
    // The id makes a retry harmless. The result arrives as an event, in all of the user's tabs.
    await requestWithRetries("POST", "/orders", { orderId: crypto.randomUUID(), userId, side, symbol, quantity });
  } finally {
    pending.remove();
  }
}

$("#ask").onclick = () => request("POST", `/quotes/${$("#symbol").value}`);

$("#logout").onclick = async () => {
  await request("POST", "/logout");
  location.reload();
};

try {
  const { username, auth } = await requestWithRetries("GET", "/me");
  $("#order").onsubmit = (event) => submitOrder(event, auth.userId);
  showDashboard(username);
  followAccount(auth, () => location.reload());
} catch (error) {
  if (error.status === 401) showLogin();
  else showError(error);
}
