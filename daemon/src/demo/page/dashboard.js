// One user's live view: the connection, its state, and where each event goes.

import * as format from './format.js';
import { Orders } from './orders.js';
import { Portfolio } from './portfolio.js';
import { TidingsClient } from './tidings-client.js';
import { toast, Trades } from './trades.js';
import { Watchlist } from './watchlist.js';

// Each measurement is an event that counts against the user's limit, so they are few.
const LATENCY_EVERY_MS = 10_000;
const NEWS_MS = 8_000; // How long "nothing missed" stays before it is plain "Live" again.
const QUIET_WAIT_MS = 3_000; // A longer wait is shown with the time of the next attempt.
const RETRY_S = 10; // Where the server does not say when to ask again.
const TRANSPORTS = { polling: 'Long polling', websocket: 'WebSocket' };

const byId = (id) => document.getElementById(id);

export class Dashboard {
  #client;
  #onEnd;
  #watchlist;
  #portfolio = new Portfolio();
  #trades = new Trades();
  #orders = new Orders((event, ...args) => this.#ask(event, ...args));
  #leaving = new Set(); // Symbols removed here, of which the server may not know yet.
  #again; // The next try at subscriptions that the server put off.
  #measuring;
  #news;
  #wasLive = false;
  #wasReset = false; // Whether the account has been reset since the connection was lost.
  #isSubscribed = false; // A recovery does not restore a subscription that never arrived.

  // onEnd(reason) is called when the server does not want this session any more.
  constructor({ sessionID, userId }, onEnd) {
    this.#onEnd = onEnd;
    this.#watchlist = new Watchlist(userId, (symbol) => this.#unwatch(symbol));
    this.#client = new TidingsClient({ auth: { sessionID, userId }, transports: transports() });
    this.#measuring = setInterval(() => this.#measure(), LATENCY_EVERY_MS);
    byId('user').textContent = userId;
    this.#showState('connecting', 'Connecting…');
    this.#listen();
    this.#client.connect();
  }

  end() {
    clearInterval(this.#measuring);
    clearTimeout(this.#news);
    clearTimeout(this.#again);
    this.#orders.end();
    this.#client.close();
  }

  // The problem as a sentence; empty if the symbol is watched now.
  async watch(symbol) {
    if (this.#watchlist.has(symbol)) return `You are watching ${symbol} already.`;
    const answer = await this.#ask('subscribe:watchlist', { symbols: [symbol] });
    const refused = answer.ok
      ? answer.rejected?.find(({ value }) => value === symbol)
      : answer.error;
    if (refused) return format.sentence(refused);
    this.#leaving.delete(symbol);
    this.#watchlist.add(symbol);
    return '';
  }

  #unwatch(symbol) {
    this.#watchlist.remove(symbol);
    this.#leaving.add(symbol);
    this.#leave();
  }

  #listen() {
    this.#client
      .on('connect', ({ recovered }) => this.#connected(recovered))
      .on('transport', () => this.#showTransport())
      .on('disconnect', ({ final }) => final && this.#onEnd('The server ended this session.'))
      .on('connect_error', (error) => this.#onEnd(format.sentence(error)))
      .on('reconnecting', (next) => this.#showWaiting(next))
      .on('error', (error) => toast('error', 'Refused', format.sentence(parseError(error))))
      .on('account:reset', () => this.#accountWasReset())
      .on('portfolio:updated', (portfolio) => this.#portfolio.show(parsePortfolio(portfolio)))
      .on('trade:executed', (trade) => this.#traded('executed', parseTrade(trade)))
      .on('trade:failed', (trade) => this.#traded('failed', parseTrade(trade)))
      .on('watchlist:quote', (quote) => this.#watchlist.show(parseQuote(quote)));
  }

  #traded(outcome, trade) {
    this.#trades[outcome](trade, this.#orders.placed.has(trade.orderId));
    if (trade.orderId) this.#orders.refreshSoon();
  }

  // This can come before or after the news of the recovery.
  #accountWasReset() {
    this.#wasReset = true;
    this.#trades.accountWasReset();
    if (byId('connection').dataset.state === 'recovered') this.#showRecovered();
  }

  // -- subscriptions

  // A recovered connection still has its rooms and missed nothing; any other begins anew.
  async #connected(recovered) {
    byId('dashboard').classList.remove('stale');
    for (const id of ['watch-error', 'ticket-error']) byId(id).textContent = '';
    this.#showTransport();
    if (this.#wasLive && !recovered) this.#trades.mayHaveMissed();
    if (recovered) await this.#leave();
    if (!this.#client.connected) return;
    const isIntact = recovered && this.#isSubscribed;
    if (!isIntact) await this.#subscribeAll();
    if (!this.#client.connected) return;
    if (!this.#isSubscribed) this.#showState('connecting', 'Subscribing…');
    else if (!this.#wasLive) this.#showState('live', 'Live');
    else if (isIntact) this.#showRecovered();
    else this.#showNews('refreshed', 'Live, refreshed');
    this.#wasLive = true;
    this.#orders.refresh();
    this.#measure();
  }

  async #subscribeAll() {
    clearTimeout(this.#again);
    this.#isSubscribed = false;
    this.#leaving.clear();
    const { symbols } = this.#watchlist;
    const answers = await Promise.all([
      this.#ask('subscribe:portfolio'),
      this.#ask('subscribe:trades'),
      symbols.length ? this.#ask('subscribe:watchlist', { symbols }) : { ok: true },
    ]);
    if (!this.#client.connected) return; // Then the next connection subscribes.
    const refused = answers.find(({ ok }) => !ok);
    this.#isSubscribed = !refused;
    if (refused) this.#subscribeLater(refused.error);
    for (const { value, code } of answers.flatMap(({ rejected = [] }) => rejected)) {
      this.#watchlist.note(value, 'refused');
      toast('error', `${value} is not watched`, format.sentence({ code }));
    }
  }

  #subscribeLater(error) {
    toast('error', 'Not everything is subscribed', format.sentence(error));
    const wait = (error.retryAfter ?? RETRY_S) * 1000;
    this.#again = setTimeout(() => this.#client.connected && this.#retrySubscriptions(), wait);
  }

  async #retrySubscriptions() {
    await this.#subscribeAll();
    if (!this.#isSubscribed) return;
    this.#trades.mayHaveMissed();
    this.#showState('live', 'Live');
  }

  async #leave() {
    const symbols = [...this.#leaving];
    if (!symbols.length || !this.#client.connected) return;
    const { ok } = await this.#ask('unsubscribe:watchlist', { symbols });
    if (ok) symbols.forEach((symbol) => this.#leaving.delete(symbol));
  }

  // The acknowledgement, also of a request that got none.
  #ask(event, ...args) {
    const lost = { ok: false, error: { code: 'no_connection' } };
    return this.#client.request(event, ...args).catch(() => lost);
  }

  // -- what the header says

  // Subscribing again to what we have is harmless, so its acknowledgement tells the round trip.
  async #measure() {
    if (!this.#client.connected || document.hidden) return;
    const began = performance.now();
    const { ok } = await this.#ask('subscribe:portfolio');
    if (ok) byId('latency').textContent = milliseconds(performance.now() - began);
  }

  #showTransport() {
    byId('transport').textContent = TRANSPORTS[this.#client.transport] ?? '';
  }

  #showRecovered() {
    this.#showNews('recovered', this.#wasReset ? 'Live, account reset' : 'Live, nothing missed');
  }

  #showWaiting({ delay, refusal }) {
    this.#wasReset = false;
    byId('dashboard').classList.toggle('stale', this.#wasLive);
    byId('transport').textContent = '';
    byId('latency').textContent = '';
    const why = refusal?.code === 'rate_limited' ? 'Too many connections' : 'Offline';
    const when = format.clock(Date.now() + delay);
    const text = delay < QUIET_WAIT_MS ? 'Reconnecting…' : `${why}, next try at ${when}`;
    this.#showState('reconnecting', text);
  }

  #showNews(state, text) {
    this.#showState(state, text);
    this.#news = setTimeout(() => this.#showState('live', 'Live'), NEWS_MS);
  }

  #showState(state, text) {
    clearTimeout(this.#news);
    byId('connection').dataset.state = state;
    byId('connection').textContent = text;
  }
}

function milliseconds(duration) {
  return duration < 10 ? `${duration.toFixed(1)} ms` : `${Math.round(duration)} ms`;
}

// `?transport=polling` or `?transport=websocket` keeps to that one.
function transports() {
  const wanted = new URLSearchParams(location.search).get('transport');
  return wanted in TRANSPORTS ? [wanted] : Object.keys(TRANSPORTS);
}

// -- event payloads
//
// A backend may emit any JSON. The views get every field in one type: a number or time that is
// missing or unreadable is null, and such a string is empty.

/** @param {any} trade */
function parseTrade(trade) {
  return {
    tradeId: asString(trade?.tradeId),
    orderId: asString(trade?.orderId),
    symbol: asString(trade?.symbol),
    side: asString(trade?.side).toLowerCase(),
    quantity: asNumber(trade?.quantity),
    price: asNumber(trade?.price),
    reason: format.withoutApiHint(asString(trade?.reason)),
    unprotected: trade?.unprotected === true,
    time: asTime(trade?.time),
  };
}

/** @param {any} portfolio */
function parsePortfolio(portfolio) {
  const positions = Array.isArray(portfolio?.positions) ? portfolio.positions : [];
  return {
    cash: asNumber(portfolio?.cash),
    total: asNumber(portfolio?.total),
    dayChange: asNumber(portfolio?.dayChange),
    positions: positions.map(parsePosition).filter(({ symbol }) => symbol),
  };
}

/** @param {any} position */
function parsePosition(position) {
  return {
    symbol: asString(position?.symbol),
    quantity: asNumber(position?.quantity),
    value: asNumber(position?.value),
    change: asNumber(position?.change),
  };
}

/** @param {any} quote */
function parseQuote(quote) {
  return {
    symbol: asString(quote?.symbol),
    price: asNumber(quote?.price),
    change: asNumber(quote?.change),
    changePercent: asNumber(quote?.changePercent),
    volume: asNumber(quote?.volume),
    time: asTime(quote?.time),
  };
}

/** @param {any} error */
function parseError(error) {
  return {
    code: asString(error?.code),
    message: asString(error?.message),
    retryAfter: asNumber(error?.retryAfter),
  };
}

/** @type {(value: unknown) => string} */
function asString(value) {
  return typeof value === 'string' || typeof value === 'number' ? String(value) : '';
}

/**
 * Also reads a decimal string, as brokers often send prices.
 * @type {(value: unknown) => number | null}
 */
function asNumber(value) {
  const number = typeof value === 'string' && value.trim() ? Number(value) : value;
  return Number.isFinite(number) ? number : null;
}

/**
 * Converts a date string or milliseconds since 1970 to RFC 3339.
 * @type {(value: unknown) => string | null}
 */
function asTime(value) {
  // `toJSON` returns null for an invalid date.
  return typeof value === 'string' || typeof value === 'number' ? new Date(value).toJSON() : null;
}
