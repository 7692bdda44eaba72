// Keeps the page equal to the database: each subscription starts with a snapshot, and events follow.
// @tidings/client retries a failed subscription, and gets a new snapshot if it cannot recover missed events.
import { connect } from "@tidings/client";
import { showError, showStatus } from "../../lib/page/dom.js";
import { showPortfolio, showQuotes, showRequestedQuote, showTrades } from "./view.js";

/** @typedef {import("@tidings/client").SubscribeOptions} Handlers */

const MAX_TRADES = 50; // the snapshot's `limit` in tidings.toml
const TEMPORARY_ERRORS = ["unavailable", "rate_limited", "connection_failed"];

/** @param {{ sessionID: string, userId: string }} auth @param {() => void} onLogout */
export function followAccount(auth, onLogout) {
  const client = connect(import.meta.env.GATEWAY, {
    auth,
    // The status already shows a temporary error.
    onError: (error) => (TEMPORARY_ERRORS.includes(error.code) ? console.warn(error) : showError(error)),
  });

  // A connected page is not up to date until all its subscriptions are.
  const subscriptions = [];
  const onStatus = () => {
    const statuses = [client, ...subscriptions].map(({ status }) => status);
    showStatus(statuses.find((status) => status !== "live") ?? "live");
  };
  client.onStatus(onStatus);
  subscriptions.push(
    client.subscribe("portfolio", {}, { ...portfolioHandlers(), onStatus }),
    client.subscribe("trades", {}, { ...tradeHandlers(), onStatus }),
    // Without symbols, the node uses the user's list in MongoDB.
    client.subscribe("watchlist", {}, { ...quoteHandlers(), onStatus }),
  );

  // A quote for one user belongs to no subscription, and does not come through the symbol's room.
  client.socket.on("watchlist:quote", (quote, source) => {
    if (!source?.$rooms?.includes(`quote:${quote.symbol}`)) showRequestedQuote(quote);
  });
  // A session that the node never accepted is no logout, but an error to show.
  client.socket.once("connect", () => client.onStatus((status) => status === "logged out" && onLogout()));
}

/** @returns {Handlers} */
function portfolioHandlers() {
  let current = null;
  const replace = (portfolio) => showPortfolio((current = portfolio));
  return {
    onSubscribed: ({ snapshot }) => replace(snapshot),
    onEvent(name, portfolio) {
      // An event can be older than the snapshot, and concurrent orders can emit in either order.
      if (name === "portfolio:updated" && portfolio.version >= (current?.version ?? 0)) replace(portfolio);
    },
    onReset: () => replace(null),
  };
}

/** @returns {Handlers} */
function tradeHandlers() {
  let current = [];
  const replace = (trades) => showTrades((current = trades));
  return {
    onSubscribed: ({ snapshot }) => replace(snapshot),
    onEvent(name, trade) {
      if (name !== "trade:executed" && name !== "trade:failed") return;
      // A trade can be both in the snapshot and in an event.
      const others = current.filter(({ _id }) => _id !== trade._id);
      replace([trade, ...others].sort((a, b) => (a._id < b._id ? 1 : -1)).slice(0, MAX_TRADES));
    },
    onReset: () => replace([]),
  };
}

/** @returns {Handlers} */
function quoteHandlers() {
  const quotes = new Map();
  return {
    onEvent(_, quote) {
      quotes.set(quote.symbol, quote);
      showQuotes([...quotes.values()]);
    },
    onReset() {
      quotes.clear();
      showQuotes([]);
    },
  };
}
