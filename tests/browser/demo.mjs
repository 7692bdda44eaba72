// Drives the demo page in headless Chromium, as its user would.
//
//   node tests/browser/demo.mjs URL PASSWORD SCREENSHOT_FOLDER [transport]
//
// When it prints KILL-NOW, the caller ends the executor with SIGKILL; when it prints RESTART-NOW, it restarts the
// server on the same port and data. Then it writes `done` on the script's standard input. Exit 0, or 1 with the name of the step that failed.

import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { checkPayloads } from './payloads.mjs';
import { changes, complaints, drive, step, TIMEOUT_MS } from './steps.mjs';

const [url, password, screenshots, transport] = process.argv.slice(2);
if (!screenshots) {
  console.error('usage: demo.mjs URL PASSWORD SCREENSHOT_FOLDER [polling|websocket]');
  process.exit(64);
}

const USER = 'alice';
const RESTART_MS = 90_000;

const input = createInterface({ input: process.stdin });
const answers = input[Symbol.asyncIterator]();
let restarting = false;

async function main(page) {
  listenForComplaints(page);
  await step('a wrong password is refused in a sentence', async () => {
    await page.goto(transport ? `${url}?transport=${transport}` : url);
    await logIn(page, 'not the password');
    await page.getByText('User name or password is wrong.').waitFor();
  });

  await step('log in and go live', async () => {
    await logIn(page, password);
    await state(page, ['live']);
  });

  await step('the wanted transport carries the events', async () => {
    const name = transport === 'polling' ? 'Long polling' : 'WebSocket';
    await page.locator('#transport', { hasText: name }).waitFor();
  });

  await step('quotes move', () => quotesMove(page));
  await step('the portfolio adds up', () => portfolioAddsUp(page));
  await step('latency is measured', () => page.locator('#latency', { hasText: /\d ms/ }).waitFor());

  await step('add a symbol and see it move', async () => {
    await watch(page, 'tsla');
    await priceOf(page, 'TSLA').filter({ hasText: /\d/ }).waitFor();
    await changes(page, '[data-symbol="TSLA"] .price');
  });

  await step('a bad symbol is refused in a sentence', async () => {
    await watch(page, 'NO$GOOD');
    await page.locator('#watch-error', { hasText: 'not a symbol' }).waitFor();
    if (await page.locator('[data-symbol="NO$GOOD"]').count()) throw new Error('it was added');
  });

  await step('remove a symbol', async () => {
    await page.getByRole('button', { name: 'Stop watching TSLA' }).click();
    await page.locator('#quotes [data-symbol="TSLA"]').waitFor({ state: 'detached' });
    await page.locator('#watchlist-title:focus').waitFor();
  });

  await step("two tabs keep each other's symbols", async () => {
    const other = await page.context().newPage();
    await other.goto(url);
    await logIn(other, password);
    await state(other, ['live']);
    for (const [tab, symbol] of [[page, 'KO'], [other, 'DIS']]) {
      await watch(tab, symbol);
      await priceOf(tab, symbol).waitFor();
    }
    await other.reload();
    for (const symbol of ['KO', 'DIS']) await priceOf(other, symbol).waitFor();
    await other.close();
  });

  await step('a trade arrives that nobody here has ordered', async () => {
    await page.locator('#trades li').first().waitFor();
    const notices = page.locator('.toast:not([data-outcome="error"])');
    if (await notices.count()) throw new Error('it interrupts');
  });

  await step('an order waits for its price, and is canceled', async () => {
    await placeOrder(page, { quantity: 3, limit: 1 });
    const order = page.locator('#orders li', { hasText: 'Buy 3 AAPL at 1.0000' });
    await order.waitFor();
    await order.getByRole('button').click();
    await page.getByText('No order is open.').waitFor();
  });

  await step('a double click or a held key places one order, and Cancel keeps the focus', async () => {
    await placeOrder(page, { quantity: 4, limit: 1 });
    await page.locator('#orders li').waitFor();
    for (const action of ['down', 'up']) await page.mouse[action]({ clickCount: 2 });
    await page.getByLabel('Quantity').fill('5');
    await page.keyboard.down('Enter');
    await page.locator('#orders li', { hasText: 'Buy 5' }).waitFor();
    await page.keyboard.down('Enter');
    await page.keyboard.up('Enter');
    for (const text of ['Buy 4', 'Buy 5']) {
      const order = page.locator('#orders li', { hasText: text });
      await order.getByRole('button').press('Enter');
      await order.waitFor({ state: 'detached' });
      await page.locator('#orders-title:focus').waitFor();
    }
    await page.getByText('No order is open.').waitFor();
  });

  await step('a sale of more than is held names no option of the API', async () => {
    await placeOrder(page, { side: 'sell', quantity: 900_000 });
    const refusal = page.locator('#ticket-error, #trades li').filter({ hasText: 'are held' }).first();
    if ((await refusal.textContent()).includes('closeOnly')) throw new Error(await refusal.textContent());
  });

  await step('an order that cannot be is refused in a sentence', async () => {
    await placeOrder(page, { quantity: 900_000 });
    await page.locator('#trades li', { hasText: 'insufficient buying power' }).waitFor();
    await page.locator('.toast', { hasText: 'insufficient buying power' }).waitFor();
  });

  await step('an order is filled once, though the executor dies', async () => {
    console.log('KILL-NOW');
    await said('done');
    await placeOrder(page, { quantity: 7 });
    // Users' own orders have ids of 36 characters.
    const bought = async () => {
      const ids = (await tradeIds(page)).map((id) => id.split(':'));
      const own = ids.filter(([order, filled]) => order.length === 36 && filled !== 'failed');
      return Math.max(0, ...own.map(([, filled]) => Number(filled)));
    };
    for (const begun = Date.now(); (await bought()) < 7; ) {
      if (Date.now() - begun > TIMEOUT_MS) throw new Error(`${await bought()} of 7 are filled`);
      await page.waitForTimeout(50);
    }
    await page.waitForTimeout(1_000);
    if ((await bought()) !== 7) throw new Error(`${await bought()} of 7 are filled`);
  });

  await step('nothing sticks out, light, dark or on a phone', () => screenshotsOf(page));

  await step('the longest symbol fits too', async () => {
    const symbol = 'W'.repeat(32);
    await watch(page, symbol);
    await priceOf(page, symbol).waitFor();
    await watch(page, symbol);
    await page.locator('#watch-error', { hasText: symbol }).waitFor();
    await screenshotsOf(page, 'long-symbol-');
    await page.getByRole('button', { name: `Stop watching ${symbol}` }).click();
  });

  await step('a reload stays logged in', async () => {
    await page.reload();
    await state(page, ['live']);
    await quotesMove(page);
  });

  await step('the page lives through a restart of the server', async () => {
    await page.locator('#trades li').first().waitFor();
    const before = await tradeIds(page);
    await watch(page, 'NO$GOOD');
    await page.locator('#watch-error:not(:empty)').waitFor();
    restarting = true;
    // The state can be too brief to poll for, so the page records the price that it shows then.
    await page.evaluate(() => {
      const pill = document.getElementById('connection');
      new MutationObserver(() => {
        if (pill.dataset.state !== 'reconnecting') return;
        window.offline = { price: document.querySelector('#quotes [data-symbol="AAPL"] .price')?.textContent };
      }).observe(pill, { attributeFilter: ['data-state'] });
    });
    console.log('RESTART-NOW');
    const offline = await page.waitForFunction(() => window.offline);
    if (!/\d/.test((await offline.jsonValue()).price)) throw new Error('prices vanished');
    const [now] = await Promise.all([
      state(page, ['recovered', 'refreshed'], RESTART_MS),
      said('done'),
    ]);
    restarting = false;
    console.log(`came back: ${now}`);
    await page.getByText('A restart has reset the account.').waitFor();
    if ((await page.textContent('#connection')).includes('nothing missed')) throw new Error('the reset is denied');
    if (await page.textContent('#watch-error')) throw new Error('an error from before stays');
    const after = await tradeIds(page);
    const lost = before.filter((id) => !after.includes(id));
    if (lost.length) throw new Error(`trades vanished from the list: ${lost}`);
    if (new Set(after).size < after.length) throw new Error(`a trade is listed twice: ${after}`);
  });

  await step('quotes move again', () => quotesMove(page));

  await step('trades arrive again', async () => {
    const known = (await tradeIds(page))[0];
    await page.locator(`#trades li:first-child:not([data-trade="${known}"])`).waitFor();
  });

  await page.screenshot({ path: join(screenshots, 'after-restart.png') });

  await step('events with missing or oddly typed fields are shown', () => checkPayloads(page));

  await step('log out, and the session is gone', async () => {
    const session = await page.evaluate(() => sessionStorage.getItem('tidings.session'));
    await page.getByLabel('Quantity').fill('9');
    await page.getByLabel('Symbol to watch').fill('KO');
    await Promise.all([
      page.waitForResponse((response) => response.url().endsWith('/auth/logout') && response.ok()),
      page.getByRole('button', { name: 'Log out' }).click(),
    ]);
    await page.getByRole('heading', { name: 'Log in' }).waitFor();
    const entries = await Promise.all(['#username', '#symbol', '#quantity'].map((id) => page.inputValue(id)));
    if (entries.join() !== ',,1') throw new Error(`the next user sees ${entries}`);
    await page.evaluate((stolen) => sessionStorage.setItem('tidings.session', stolen), session);
    await page.reload();
    await page.getByText('Your session has ended. Please log in again.').waitFor();
  });

  await step('the browser had nothing to complain about', () => {
    if (complaints.length) throw new Error(complaints.join('\n'));
  });
}

// -- what a user does

async function logIn(page, secret) {
  await page.getByLabel('User name').fill(USER);
  await page.getByLabel('Password').fill(secret);
  await page.getByRole('button', { name: 'Log in' }).click();
}

async function watch(page, symbol) {
  await page.getByLabel('Symbol to watch').fill(symbol);
  await page.getByRole('button', { name: 'Watch', exact: true }).click();
}

async function placeOrder(page, { side = 'buy', quantity, limit }) {
  await page.getByLabel('Buy or sell').selectOption(side);
  await page.getByLabel('Quantity').fill(`${quantity}`);
  await page.getByLabel('Price', { exact: true }).selectOption(limit ? 'limit' : 'market');
  if (limit) await page.getByLabel('Limit', { exact: true }).fill(`${limit}`);
  await page.getByRole('button', { name: 'Place' }).click();
}

// -- what a user sees

const priceOf = (page, symbol) => page.locator(`#quotes [data-symbol="${symbol}"] .price`);

function tradeIds(page) {
  return page.locator('#trades li').evaluateAll((items) => items.map((item) => item.dataset.trade));
}

async function state(page, wanted, timeout = TIMEOUT_MS) {
  const pill = '#connection';
  const matching = wanted.map((name) => `${pill}[data-state="${name}"]`).join(', ');
  const found = page.locator(matching);
  await found.waitFor({ timeout });
  return found.getAttribute('data-state');
}

async function quotesMove(page) {
  for (const symbol of ['AAPL', 'BTC-USD']) {
    await priceOf(page, symbol).filter({ hasText: /\d/ }).waitFor();
    await changes(page, `#quotes [data-symbol="${symbol}"] .price`);
  }
}

// The executor asks the broker for the total and the positions one after the other. If a price moves in between,
// the next update is right.
async function portfolioAddsUp(page) {
  await page.locator('#positions tr').first().waitFor();
  await page.waitForFunction(() => {
    const number = (element) => Number(element.textContent.replaceAll(',', ''));
    const total = number(document.getElementById('total'));
    const cash = number(document.getElementById('cash'));
    const values = [...document.querySelectorAll('#positions .value')].map(number);
    const sum = values.reduce((all, value) => all + value, cash);
    return Math.abs(sum - total) < 0.01 * (values.length + 1);
  });
}

// -- the frame

async function screenshotsOf(page, prefix = '') {
  const looks = [
    ['light', { width: 1280, height: 900 }],
    ['dark', { width: 1280, height: 900 }],
    ['light', { width: 390, height: 844 }],
    ['light', { width: 320, height: 568 }],
  ];
  for (const [colorScheme, size] of looks) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    const name = `${prefix}${colorScheme}-${size.width}.png`;
    await page.screenshot({ path: join(screenshots, name), fullPage: size.width < 500 });
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    if (overflow > 0) throw new Error(`${name}: ${overflow} px stick out to the right`);
    const overflowing = await page.locator('.card').evaluateAll((cards) =>
      cards.filter((card) => card.scrollWidth > card.clientWidth).map((card) => card.className));
    if (overflowing.length) throw new Error(`${name}: content sticks out of ${overflowing.join(', ')}`);
  }
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize(looks[0][1]);
}

async function said(wanted) {
  const { value, done } = await answers.next();
  if (done || value.trim() !== wanted) throw new Error(`expected "${wanted}" on standard input`);
}

function listenForComplaints(page) {
  page.on('console', (message) => {
    // While the server is away, and for the wrong password, the browser reports failed requests.
    const expected = restarting || /status of 401/.test(message.text());
    if (message.type() === 'error' && !expected) complaints.push(`console: ${message.text()}`);
  });
}

await drive(main, screenshots, 'failure.png');
