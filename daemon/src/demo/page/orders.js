// The order ticket and the orders that are open. They are carried out by the executor, if it runs.

import * as format from './format.js';

const REFRESH_MS = 5_000; // While an order is open.
const SOON_MS = 300;
const RETRY_MS = 1_000;
const TRIES = 30; // An order may be sent for a minute.

const byId = (id) => document.getElementById(id);

export class Orders {
  placed = new Set(); // The ids of those from this page.
  #ask; // (event, argument) → acknowledgement
  #form = byId('ticket');
  #list = byId('orders');
  #button = this.#form.querySelector('button');
  #template = byId('order-item');
  #end = new AbortController();
  #timer;

  constructor(ask) {
    this.#ask = ask;
    this.#list.replaceChildren();
    this.#say('');
    this.#button.ariaDisabled = 'false';
    const { signal } = this.#end;
    this.#form.addEventListener('submit', (event) => this.#place(event), { signal });
    this.#form.elements.type.addEventListener('change', () => this.#showLimit(), { signal });
    this.#showLimit();
  }

  end() {
    this.#end.abort();
    clearTimeout(this.#timer);
  }

  // A little later: an order is often filled in several parts.
  refreshSoon() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.refresh(), SOON_MS);
  }

  // Shows what is open; something may have happened to it.
  async refresh() {
    clearTimeout(this.#timer);
    const { ok, orders, error } = await this.#ask('order:list');
    if (this.#end.signal.aborted) return;
    const isMissing = error?.code === 'unknown_event';
    byId('orders-missing').hidden = !isMissing;
    this.#form.hidden = isMissing;
    if (ok) this.#show(orders);
    if (!isMissing && (!ok || orders.length)) {
      this.#timer = setTimeout(() => this.refresh(), REFRESH_MS);
    }
  }

  // The keyboard focus stays with its order, or else in this card.
  #show(orders) {
    const focused = this.#list.querySelector('li:focus-within')?.dataset.order;
    const items = orders.map((order) => this.#item(order));
    this.#list.replaceChildren(...items);
    byId('orders-empty').hidden = orders.length > 0;
    if (focused === undefined) return;
    const item = items.find(({ dataset }) => dataset.order === focused);
    (item?.querySelector('button:not([hidden])') ?? byId('orders-title')).focus({ preventScroll: true });
  }

  async #place(event) {
    event.preventDefault();
    if (this.#button.ariaDisabled === 'true') return;
    const { side, quantity, symbol, type, limit } = this.#form.elements;
    const order = {
      id: crypto.randomUUID(),
      symbol: symbol.value,
      side: side.value,
      type: type.value,
      quantity: Number(quantity.value),
    };
    this.placed.add(order.id);
    if (type.value === 'limit') order.limitPrice = Number(limit.value);
    this.#button.ariaDisabled = 'true'; // `disabled` would drop the keyboard focus.
    this.#say('');
    const { ok, error } = await this.#send(order);
    if (this.#end.signal.aborted) return;
    this.#button.ariaDisabled = 'false';
    if (!ok) this.#say(format.sentence(error));
    await this.refresh();
  }

  // Without an answer, the same order is asked for again: by its id it is known not to be another.
  async #send(order) {
    let answer;
    for (let tries = 0; tries < TRIES && !this.#end.signal.aborted; tries += 1) {
      answer = await this.#ask('order:place', order);
      if (!['no_connection', 'unavailable'].includes(answer.error?.code)) break;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
    return answer;
  }

  async #cancel(id) {
    const { ok, error } = await this.#ask('order:cancel', { id });
    if (this.#end.signal.aborted) return;
    if (!ok) this.#say(format.sentence(error));
    await this.refresh();
  }

  #item(order) {
    const item = this.#template.content.cloneNode(true).querySelector('li');
    const { id, side, quantity, symbol, limitPrice, stopPrice, filled } = order;
    const verb = side === 'sell' ? 'Sell' : 'Buy';
    const from = stopPrice ? `, from ${format.price(stopPrice)}` : '';
    const at = limitPrice ? ` at ${format.price(limitPrice)}` : '';
    const part = filled ? `, ${format.quantity(filled)} filled` : '';
    item.dataset.order = id;
    item.querySelector('.what').textContent =
      `${verb} ${format.quantity(quantity)} ${symbol}${from}${at}${part}`;
    const button = item.querySelector('button');
    button.hidden = order.cancelWanted || order.elsewhere;
    button.setAttribute('aria-label', `Cancel: ${verb} ${symbol}`);
    button.addEventListener('click', () => this.#cancel(id));
    return item;
  }

  #showLimit() {
    const { type, limit } = this.#form.elements;
    limit.hidden = type.value !== 'limit';
    limit.required = !limit.hidden;
  }

  #say(problem) {
    byId('ticket-error').textContent = problem;
  }
}
