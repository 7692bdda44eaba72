// Portfolios, trades and watchlists, in the collections that the node reads.
import { ObjectId } from "mongodb";
import { priceInCents, SYMBOLS } from "./market.mjs";

/** @typedef {{ orderId: string, symbol: string, side: "buy" | "sell", quantity: number }} Order */
/** @typedef {Order & { _id: ObjectId, priceCents: number, status: "executed" | "failed", reason?: string }} Trade */
/**
 * @typedef {object} Portfolio
 * @property {number} version Increases with each change, so that a page can tell which of two is newer.
 * @property {number} cashCents
 * @property {{ symbol: string, quantity: number }[]} positions
 */

const NEW_PORTFOLIO = { version: 0, cashCents: 1_000_000, positions: [] };
const NEW_WATCHLIST = { symbols: ["AAPL", "MSFT", "NVDA"] };
const MAX_QUANTITY = 1000;

export class Accounts {
  #mongo;
  #portfolios;
  #trades;
  #watchlists;

  /** @param {import("mongodb").MongoClient} mongo */
  constructor(mongo) {
    this.#mongo = mongo;
    this.#portfolios = mongo.db().collection("portfolios");
    this.#trades = mongo.db().collection("trades");
    this.#watchlists = mongo.db().collection("watchlists");
  }

  async createIndexes() {
    await this.#portfolios.createIndex({ userId: 1 }, { unique: true });
    await this.#watchlists.createIndex({ userId: 1 }, { unique: true });
    await this.#trades.createIndex({ userId: 1, orderId: 1 }, { unique: true });
    await this.#trades.createIndex({ userId: 1, _id: -1 }); // for the node's snapshots
  }

  /** Creates the user's documents, unless they exist. @param {string} userId */
  async open(userId) {
    await this.#portfolios.updateOne({ userId }, { $setOnInsert: NEW_PORTFOLIO }, { upsert: true });
    await this.#watchlists.updateOne({ userId }, { $setOnInsert: NEW_WATCHLIST }, { upsert: true });
  }

  /**
   * Settles an order once, however often its `orderId` is sent. The driver retries through an election.
   * @param {string} userId
   * @param {Order} order
   * @returns {Promise<{ trade: Trade, portfolio: Portfolio }>}
   */
  placeOrder(userId, order) {
    const transaction = async (session) => {
      const current = await this.#portfolios.findOne({ userId }, { session });
      const earlier = await this.#trades.findOne({ userId, orderId: order.orderId }, { session });
      if (earlier) return { trade: earlier, portfolio: current };

      const priceCents = priceInCents(order.symbol);
      const { portfolio, ...outcome } = settle(current, order, priceCents);
      const trade = { _id: new ObjectId(), userId, ...order, priceCents, ...outcome };
      await this.#portfolios.replaceOne({ userId }, portfolio, { session });
      await this.#trades.insertOne(trade, { session });
      return { trade, portfolio };
    };
    return this.#mongo.withSession((session) => session.withTransaction(transaction));
  }
}

/** @param {Record<string, unknown>} [body] @returns {Order | undefined} */
export function parseOrder({ orderId, symbol, side, quantity } = {}) {
  if (typeof orderId !== "string" || !/^[\w-]{1,64}$/.test(orderId)) return undefined;
  if (!SYMBOLS.includes(symbol) || !["buy", "sell"].includes(side)) return undefined;
  if (!Number.isInteger(quantity) || quantity < 1 || quantity > MAX_QUANTITY) return undefined;
  return { orderId, symbol, side, quantity };
}

/**
 * @param {Portfolio} portfolio
 * @param {Order} order
 * @param {number} priceCents
 * @returns {Pick<Trade, "status" | "reason"> & { portfolio: Portfolio }}
 */
function settle(portfolio, { symbol, side, quantity }, priceCents) {
  const change = side === "buy" ? quantity : -quantity;
  const cashCents = portfolio.cashCents - change * priceCents;
  const held = (portfolio.positions.find((position) => position.symbol === symbol)?.quantity ?? 0) + change;
  if (cashCents < 0) return { status: "failed", reason: "not enough cash", portfolio };
  if (held < 0) return { status: "failed", reason: "not enough shares", portfolio };

  const positions = portfolio.positions.filter((position) => position.symbol !== symbol);
  if (held > 0) positions.push({ symbol, quantity: held });
  return { status: "executed", portfolio: { ...portfolio, version: portfolio.version + 1, cashCents, positions } };
}
