// Part of demo.mjs: the demo page shows events whose fields are missing or of another type.

import assert from 'node:assert/strict';
import { TIMEOUT_MS } from './steps.mjs';

/** @typedef {import('playwright-core').Page} Page */
/** @typedef {(packet: unknown[]) => void} Emit */

const TIME = '2026-01-02T03:04:05.000Z';
const TRADE = { tradeId: 't', orderId: 'o', symbol: 'AAPL', side: 'buy', quantity: 2, time: TIME };
const POSITION = { symbol: 'AAPL', quantity: 2, value: 381, change: 1 };
const QUOTE = { symbol: 'AAPL', price: 190.5, change: 1, changePercent: 1, volume: 9, time: TIME };
const UNAVAILABLE = { ok: false, error: { code: 'unavailable', retryAfter: 1 } };

/** A well-formed payload for each event that the page handles. */
const PAYLOADS = {
  'trade:executed': { ...TRADE, price: 190.5 },
  'trade:failed': { ...TRADE, reason: 'halted' },
  'portfolio:updated': { cash: 1, total: 382, dayChange: 1, positions: [POSITION] },
  'watchlist:quote': QUOTE,
  error: { code: 'other', message: 'no', retryAfter: 1 },
};

/** `undefined` omits the field. The last value throws when converted to a string or a number. */
const ODD_VALUES = [undefined, null, true, '', 'constructor', 1e300, [], [null], { toString: 1 }];

/**
 * Opens a second tab with the session of `loggedIn`, and checks what it shows of odd payloads.
 * @param {Page} loggedIn
 * @returns {Promise<void>}
 */
export async function checkPayloads(loggedIn) {
  const page = await loggedIn.context().newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  /** @type {string[]} */
  const errors = [];
  page.on('pageerror', (error) => errors.push(error.message));
  const emit = await openDashboard(page, loggedIn);
  await page.evaluate(rejectFailedConversions);

  let marker = 0;
  /**
   * Emits an event once per payload, and checks the page when a quote that follows has arrived.
   * @type {(event: string, ...payloads: unknown[]) => Promise<void>}
   */
  const deliver = async (event, ...payloads) => {
    for (const payload of payloads) emit(payload === undefined ? [event] : [event, payload]);
    marker += 1;
    const time = new Date(marker).toJSON();
    emit(['watchlist:quote', { ...QUOTE, symbol: 'MSFT', time }]);
    await page.locator(`#quotes [data-symbol="MSFT"][data-time="${time}"]`).waitFor();
    assert.equal(errors.length, 0, `${event}: ${errors.join('; ')}`);
  };
  /** @type {(selector: string) => Promise<string | null>} */
  const text = (selector) => page.locator(selector).first().textContent();

  // The trade of the README's quick start.
  await deliver('trade:executed', { orderId: 'o-1', price: 190.5 });
  assert.equal(await text('#trades .what'), 'Traded at 190.50');
  assert.equal(await text('#trades time'), '');

  const sale = { ...TRADE, side: 'SELL', price: '190.5', time: Date.parse(TIME) };
  await deliver('trade:executed', sale);
  assert.equal(await text('#trades .what'), 'Sold 2 AAPL at 190.50');
  assert.equal(await page.locator('#trades time').first().getAttribute('datetime'), TIME);

  await deliver('trade:failed', { reason: 'halted' });
  assert.equal(await text('#trades .what'), 'Order: halted');

  await deliver('trade:failed', { ...TRADE, unprotected: true, state: 'working' });
  assert.equal(await text('#trades .badge'), 'Unprotected');
  assert.equal(await text('#trades .what'), '2 AAPL held without an active stop');

  await deliver('portfolio:updated', { cash: 5 });
  assert.deepEqual([await text('#cash'), await text('#total')], ['5.00', '–']);

  await deliver('watchlist:quote', { symbol: 'AAPL', price: 12 });
  assert.equal(await text('#quotes [data-symbol="AAPL"] .price'), '12.00');

  for (const [event, payload] of Object.entries(PAYLOADS)) {
    await deliver(event, ...oddVariants(payload));
  }
  const portfolios = oddVariants(POSITION).map((position) => ({ positions: [position] }));
  await deliver('portfolio:updated', ...portfolios);
  await page.close();
}

/**
 * Loads the dashboard in `page`. It receives only the events of the returned function, so that the
 * demo's own do not overwrite them. Its subscription to trades fails until the page has said so.
 * @param {Page} page
 * @param {Page} loggedIn
 * @returns {Promise<Emit>}
 */
async function openDashboard(page, loggedIn) {
  /** @type {import('playwright-core').WebSocketRoute} */
  let client;
  let isAvailable = false;
  await page.routeWebSocket(/socket\.io/, (route) => {
    client = route;
    const server = route.connectToServer();
    route.onMessage((packet) => {
      const [, ackId] = String(packet).match(/^42(\d+)\["subscribe:trades"/) ?? [];
      if (ackId && !isAvailable) route.send(`43${ackId}${JSON.stringify([UNAVAILABLE])}`);
      else server.send(packet);
    });
    server.onMessage((packet) => {
      if (!String(packet).startsWith('42')) route.send(packet);
    });
  });
  const session = await loggedIn.evaluate(() => sessionStorage.getItem('tidings.session'));
  await page.addInitScript((value) => sessionStorage.setItem('tidings.session', value), session);
  await page.goto(new URL('?transport=websocket', loggedIn.url()).href);
  await page.locator('#connection', { hasText: 'Subscribing…' }).waitFor();
  isAvailable = true;
  await page.locator('#connection[data-state="live"]').waitFor();
  return (packet) => client.send(`42${JSON.stringify(packet)}`);
}

/**
 * Runs in the page: throws whenever it shows the result of a failed conversion.
 * @returns {void}
 */
function rejectFailedConversions() {
  new MutationObserver(() => {
    const [found] = document.body.innerHTML.match(/NaN|undefined|\bnull\b|\[object/) ?? [];
    if (found) throw new Error(`the page shows ${found}`);
  }).observe(document.body, { subtree: true, childList: true, attributes: true });
}

/**
 * Returns each odd value in place of the whole payload, and in place of each field.
 * @type {(payload: object) => unknown[]}
 */
function oddVariants(payload) {
  const fields = Object.keys(payload);
  return ODD_VALUES.flatMap((odd) => [odd, ...fields.map((name) => ({ ...payload, [name]: odd }))]);
}
