// Programs that take orders to brokers: how they do, and how far the users of their accounts have come.

import { ask } from './api.js';
import { acts } from './acts.js';
import { button, card, facts, make, pill, replace, table } from './elements.js';
import { count, milliseconds, since } from './format.js';

// They report every few seconds.
const SILENT_MS = 20_000;
const SOON_MS = 3 * 86_400_000;
const GOOD = ['ok', 'halted'];

export class OrdersView {
  title = 'Orders';
  everyMs = 5_000;
  element = make('div', { className: 'view' });
  #shown = null;

  show() {}

  refresh = async () => {
    const { executors } = await ask('GET', '/api/v1/executors');
    const all = executors.map((it) => ({ ...it, silent: silence(it) }));
    const shown = JSON.stringify(all.map(({ name, report, silent }) => [name, report, silent]));
    if (shown === this.#shown) return;
    this.#shown = shown;
    const scope = all.length ? 'Only traders that report to this node are shown.' : 'No trader reports to this node.';
    replace(this.element, make('p', { className: 'quiet' }, scope), ...all.map((it) => executor(it, this.refresh)));
  };
}

// Since when nothing was heard of it; null if it reports.
function silence({ atMs }) {
  return Date.now() - atMs < SILENT_MS ? null : since(new Date(atMs).toISOString());
}

function executor({ name, report, silent }, refresh) {
  const accounts = report.accounts ?? [];
  const title = `tidings-trader at ${name}`;
  const all = report.accountsInAll ?? accounts.length;
  const more = all > accounts.length ? `${count(accounts.length)} of ${count(all)} accounts, those with errors first.` : null;
  const shown = card(title,
    facts(figures(report)), table('Accounts', report.obeys ? [...COLUMNS, ways(name, refresh)] : COLUMNS, accounts),
    more && make('p', { className: 'quiet small' }, more),
    report.obeys ? null : make('p', { className: 'quiet small' },
      'To cancel orders and close positions here, set hook_secret in the settings of this trader.'));
  const state = silent ? pill(`silent for ${silent}`, false) : pill(report.status ?? 'unknown', report.status === 'ok');
  shown.firstChild.append(state);
  return shown;
}

function figures(report) {
  const { brokerSuccess: success, discord } = report;
  const told = discord?.trouble ?? (discord?.sent ? 'works' : 'nothing sent yet');
  return [
    ['Brokers answered', typeof success === 'number' ? `${(success * 100).toFixed(1)} %` : null],
    ['Orders sent', count(report.ordersSent ?? 0)],
    ['Refused', count(report.ordersRefused ?? 0)],
    ['95 % sent within', milliseconds(report.orderLatencyP95Ms)],
    ['Discord', discord?.configured ? told : 'not used'],
  ];
}

// A step on the way to a first trade: done, or still to come.
const step = (done) => make('span', { className: done ? 'pill good' : 'pill' }, done ? 'yes' : 'not yet');

function discordStep(discord) {
  if (!discord?.configured) return 'not used';
  return discord.trouble ? pill('failing', false) : step(discord.sent > 0);
}

function login(ends) {
  if (!ends) return 'never';
  const left = Date.parse(ends) - Date.now();
  const text = new Date(ends).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'short' });
  return left < SOON_MS ? pill(left < 0 ? `expired ${text}` : text, false) : text;
}

// The ways out of an account.
const ways = (executor, refresh) => ({
  title: '',
  act: true,
  show: ({ name }) => make('div', { className: 'buttons' },
    button('Cancel orders', {
      key: `cancel ${executor} ${name}`,
      label: `Cancel all orders of ${name}`,
      className: 'quiet-danger small',
      onclick: () => acts.cancelOrders(executor, name, refresh),
    }),
    button('Close all', {
      key: `close ${executor} ${name}`,
      label: `Close all positions of ${name}`,
      className: 'quiet-danger small',
      onclick: () => acts.closeAll(executor, name, refresh),
    })),
});

const COLUMNS = [
  { title: 'Account', wide: true, show: ({ name }) => make('strong', {}, name) },
  { title: 'User', wide: true, show: ({ user }) => user },
  { title: 'Broker', show: ({ broker, environment }) => `${broker}, ${environment}` },
  { title: 'State', long: true, show: ({ state, reason, flattening, flattenResult, unreadableRows = [] }) => make('span', { className: 'told' },
    pill(state, GOOD.includes(state)), flattening ? pill('being closed', false) : null,
    flattenResult ? pill('not all closed', false) : null, unreadableRows.length ? pill('incomplete data', false) : null,
    [reason, flattenResult, ...unreadableRows].filter(Boolean).join('; ')) },
  { title: 'First trade', show: ({ hasTraded }) => step(hasTraded) },
  { title: 'Portfolio', show: ({ isShown }) => step(isShown) },
  { title: 'Discord', show: ({ discord }) => discordStep(discord) },
  { title: 'Login expires', show: ({ loginEnds }) => login(loginEnds) },
];
