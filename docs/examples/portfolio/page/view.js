// Draws the page.
import { $, element, showStatus } from "../../lib/page/dom.js";

/** @typedef {{ symbol: string, priceCents: number }} Quote */

/** @param {number} cents @returns {string} */
const dollars = (cents) => (cents / 100).toLocaleString("en", { style: "currency", currency: "USD" });

/** @param {...string} cells @returns {HTMLElement} */
const row = (...cells) => element("li", ...cells.map((text) => element("span", text)));

/** @template {{ symbol: string }} T @param {T[]} items @returns {T[]} */
const bySymbol = (items) => items.toSorted((a, b) => a.symbol.localeCompare(b.symbol));

export function showLogin() {
  showStatus("logged out");
  $("#login").hidden = false;
}

/** @param {string} username */
export function showDashboard(username) {
  $("#user").textContent = `Logged in as ${username}`;
  $("main").hidden = false;
}

/** @param {import("../accounts.mjs").Portfolio | null} portfolio */
export function showPortfolio(portfolio) {
  $("#cash").textContent = portfolio ? dollars(portfolio.cashCents) : "…";
  const positions = bySymbol(portfolio?.positions ?? []);
  $("#positions").replaceChildren(...positions.map(({ symbol, quantity }) => row(symbol, String(quantity))));
}

/** @param {import("../accounts.mjs").Trade[]} trades */
export function showTrades(trades) {
  const rows = trades.map(({ side, quantity, symbol, priceCents, status, reason }) =>
    row(`${side} ${quantity} ${symbol}`, status === "executed" ? `at ${dollars(priceCents)}` : `failed: ${reason}`),
  );
  $("#trades").replaceChildren(...rows);
}

/** @param {Quote[]} quotes */
export function showQuotes(quotes) {
  $("#quotes").replaceChildren(...bySymbol(quotes).map(({ symbol, priceCents }) => row(symbol, dollars(priceCents))));
}

/** @param {Quote} quote */
export function showRequestedQuote({ symbol, priceCents }) {
  $("#quote").textContent = `${symbol} ${dollars(priceCents)}`;
}
