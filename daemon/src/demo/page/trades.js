// Trade notices: a list of the latest, and a toast for each of an order that this page has placed.

import * as format from './format.js';

const KEPT = 50;
const TOASTS = 3;
const TOAST_MS = 6_000;
const VERBS = new Map(Object.entries({ buy: 'Bought', sell: 'Sold' }));
const NOUNS = new Map(Object.entries({ buy: 'Purchase', sell: 'Sale' }));
const TITLES = { executed: 'Executed', failed: 'Failed', unprotected: 'Unprotected' };

export class Trades {
  #list = document.getElementById('trades');
  #empty = document.getElementById('trades-empty');
  #gap = document.getElementById('trades-gap');
  #reset = document.getElementById('trades-reset');
  #template = document.getElementById('trade-item');

  constructor() {
    this.#list.replaceChildren();
    this.#empty.hidden = false;
    this.#gap.hidden = true;
    this.#reset.hidden = true;
  }

  executed(trade, isOwn) {
    const { side, quantity, symbol, price } = trade;
    const verb = VERBS.get(side) ?? 'Traded';
    const at = price === null ? '' : `at ${format.price(price)}`;
    this.#add('executed', trade, join(verb, shares(quantity, symbol), at), isOwn);
  }

  failed(trade, isOwn) {
    const { side, quantity, symbol, reason } = trade;
    const kind = NOUNS.get(side) ?? 'Order';
    const what = shares(quantity, symbol);
    if (trade.unprotected) {
      // This is a warning about shares: the order may still be working.
      this.#add('unprotected', trade, join(what || 'Shares', 'held without an active stop'), true);
      return;
    }
    const order = what ? `${kind} of ${what}` : kind;
    this.#add('failed', trade, reason ? `${order}: ${reason}` : order, isOwn);
  }

  // The server could not prove that nothing was missed, so we say so.
  mayHaveMissed() {
    this.#gap.textContent = `Notices may be missing from before ${format.clock(Date.now())}.`;
    this.#gap.hidden = false;
  }

  accountWasReset() {
    this.#reset.hidden = false;
  }

  #add(outcome, { tradeId, time }, text, isOwn) {
    const item = this.#template.content.cloneNode(true).querySelector('li');
    const title = TITLES[outcome];
    item.dataset.outcome = outcome;
    item.dataset.trade = tradeId;
    item.querySelector('.badge').textContent = title;
    item.querySelector('.what').textContent = text;
    if (time) {
      item.querySelector('time').textContent = format.clock(time);
      item.querySelector('time').dateTime = time;
    }
    this.#list.prepend(item);
    while (this.#list.children.length > KEPT) this.#list.lastElementChild.remove();
    this.#empty.hidden = true;
    if (isOwn) toast(outcome, `Trade ${title.toLowerCase()}`, text);
  }
}

/** @type {(...parts: string[]) => string} */
const join = (...parts) => parts.filter(Boolean).join(' ');

/** @type {(quantity: number | null, symbol: string) => string} */
const shares = (quantity, symbol) =>
  join(quantity === null ? '' : format.quantity(quantity), symbol);

export function toast(outcome, title, text) {
  const toasts = document.getElementById('toasts');
  const element = document.createElement('div');
  const heading = document.createElement('strong');
  heading.textContent = title;
  element.className = 'toast';
  element.dataset.outcome = outcome;
  element.append(heading, text);
  toasts.append(element);
  while (toasts.children.length > TOASTS) toasts.firstElementChild.remove();
  setTimeout(() => element.remove(), TOAST_MS);
}
