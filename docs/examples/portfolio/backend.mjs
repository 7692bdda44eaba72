// The routes under /api, and all emits.
import express from "express";
import { MongoClient } from "mongodb";
import { Accounts, parseOrder } from "./accounts.mjs";
import { createLogin } from "./login.mjs";
import { priceInCents, SYMBOLS } from "./market.mjs";

const QUOTE_INTERVAL_MS = 1000;

/**
 * @param {{ databaseUrl: string, sessionSecret: string, tidings: import("@tidings/emitter").Emitter,
 *   watched: import("./watched.mjs").WatchedSymbols }} settings
 * @returns {Promise<express.Router>}
 */
export async function createApi({ databaseUrl, sessionSecret, tidings, watched }) {
  // An election can roll back a write that no majority has acknowledged.
  const mongo = await MongoClient.connect(databaseUrl, { writeConcern: { w: "majority" } });
  const accounts = new Accounts(mongo);
  await accounts.createIndexes();

  tidings.on("dropped", (report) => console.error("failed to emit an event:", report));
  setInterval(() => {
    for (const symbol of watched.current()) tidings.emitQuote(symbol, { priceCents: priceInCents(symbol) });
  }, QUOTE_INTERVAL_MS);

  const api = express.Router();
  api.use(express.json(), await createLogin(mongo, sessionSecret, (userId) => accounts.open(userId)));

  api.post("/orders", async ({ user, body }, response) => {
    const order = parseOrder(body);
    if (!order) return response.status(400).send("The order is not valid.");
    // Tabs share the cookie, so a retry can arrive after someone else has logged in.
    if (body.userId !== user.id) return response.status(403).send("The order belongs to another user.");
    // Write first, then emit: each change is then in a subscriber's snapshot, or in a later event.
    // A repeated order is emitted again, because the first attempt may have ended in between.
    const { trade, portfolio } = await accounts.placeOrder(user.id, order);
    if (trade.status === "executed") {
      tidings.emitTradeExecuted(user.id, publicTrade(trade));
      tidings.emitPortfolioUpdate(user.id, publicPortfolio(portfolio));
    } else {
      tidings.emitTradeFailed(user.id, publicTrade(trade));
    }
    response.sendStatus(204);
  });

  // Unlike emitQuote, this reaches only one user, who need not watch the symbol.
  api.post("/quotes/:symbol", ({ user, params: { symbol } }, response) => {
    if (!SYMBOLS.includes(symbol)) return response.status(404).send("There is no such symbol.");
    tidings.emitWatchlistQuote(user.id, symbol, { priceCents: priceInCents(symbol) });
    response.sendStatus(204);
  });

  return api.use(handleError);
}

/**
 * Selects the same `fields` as tidings.toml, which applies them only to snapshots.
 * @param {import("./accounts.mjs").Trade} trade
 */
function publicTrade({ _id, symbol, side, quantity, priceCents, status, reason }) {
  return { _id: _id.toHexString(), symbol, side, quantity, priceCents, status, reason };
}

/** @param {import("./accounts.mjs").Portfolio} portfolio */
function publicPortfolio({ version, cashCents, positions }) {
  return { version, cashCents, positions };
}

/** Keeps the details of a failure from the user. @type {express.ErrorRequestHandler} */
function handleError(error, request, response, next) {
  if (response.headersSent) return next(error);
  if (error.status < 500) return response.sendStatus(error.status);
  console.error(`${request.method} ${request.originalUrl} failed:`, error);
  response.sendStatus(500);
}
