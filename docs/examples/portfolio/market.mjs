// A stand-in for your market data.
const BASE_PRICES_CENTS = { AAPL: 19_000, MSFT: 41_000, NVDA: 12_000, TSLA: 25_000 };

export const SYMBOLS = Object.keys(BASE_PRICES_CENTS);

/** @param {string} symbol One of `SYMBOLS`. @returns {number} */
export function priceInCents(symbol) {
  const base = BASE_PRICES_CENTS[symbol];
  return Math.round(base * (1 + 0.02 * Math.sin(Date.now() / base)));
}
