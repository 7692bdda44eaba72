// The node and its cluster, live.

import { ask } from './api.js';
import { Sparkline } from './charts.js';
import { card, facts, make, pill, replace, table } from './elements.js';
import { ERRORS, histogram, quantile } from './figures.js';
import { bytes, count, duration, milliseconds, rate, words } from './format.js';
import { unlistedOf } from './gaps.js';

const SLOTS = 90;
const LATENCY = 'tidings_emit_write_seconds';
const LATENCY_EVERY_MS = 10_000;

const TILES = [
  ['connections', 'Connections', count],
  ['sockets', 'Sockets', count],
  ['rooms', 'Rooms', count],
  ['outboxBytes', 'Queued for clients', bytes],
  ['emits', 'Emits', rate, 'per second'],
  ['deliveries', 'Deliveries', rate, 'per second'],
  ['bytes', 'Written', (value) => (value === null ? '–' : bytes(value)), 'per second'],
  ['events', 'Client events', rate, 'per second'],
  ['connects', 'Connects', rate, 'per second'],
  ['errors', 'Errors', rate, 'per second'],
];

export class OverviewView {
  title = 'Overview';
  element = make('div', { className: 'view' });
  #tiles = new Map();
  #parts = {};
  #shown = {};
  #buckets = null;
  #measuredMs = 0;

  constructor() {
    const tiles = TILES.map(([name, title, , unit]) => {
      const tile = { value: make('span', { id: `figure-${name}` }, '–'), line: new Sparkline() };
      this.#tiles.set(name, tile);
      return make('div', { className: 'tile' },
        make('dt', {}, unit ? `${title} ${unit}` : title), make('dd', {}, tile.value), tile.line.element);
    });
    const part = (name) => (this.#parts[name] = make('div', { id: name }));
    this.element.append(
      part('scope'),
      make('dl', { className: 'tiles' }, ...tiles),
      part('nodes'), part('backends'), part('latency'),
      make('div', { className: 'columns' }, part('errors'), part('limits'), part('health'), part('closes')));
    this.#parts.latency.hidden = true;
    this.#parts.backends.hidden = true;
  }

  show(overview, history) {
    for (const [name, , format] of TILES) {
      const tile = this.#tiles.get(name);
      tile.value.textContent = format(history.latest(name));
      tile.line.show(history.series[name], SLOTS);
    }
    const { node, now, cluster, storage, memory, recovery, mongodb } = overview;
    this.#put('scope', scope, { name: node.name, clustered: cluster.clustered });
    this.#put('nodes', nodes, { node, now, cluster });
    this.#parts.backends.hidden = !overview.backends;
    if (overview.backends) this.#put('backends', backends, overview.backends);
    this.#put('errors', errors, overview.totals);
    this.#put('limits', limits, overview.limits);
    this.#put('health', health, { node, now, cluster, storage, memory, recovery, mongodb });
    this.#put('closes', closes, overview.closes);
  }

  // What has not changed stays, and with it what somebody has selected in it.
  #put(name, show, data) {
    const shown = JSON.stringify(data);
    if (this.#shown[name] === shown) return;
    this.#shown[name] = shown;
    replace(this.#parts[name], show(data));
  }

  // From the metrics, and so seldom: they are many.
  refresh = async () => {
    if (Date.now() - this.#measuredMs < LATENCY_EVERY_MS) return;
    this.#measuredMs = Date.now();
    const buckets = histogram(await ask('GET', '/metrics'), LATENCY);
    if (!buckets.length) return;
    const part = this.#parts.latency;
    const below = (share) => {
      const bound = quantile(buckets, this.#buckets ?? [], share);
      if (bound === null) return null;
      return bound === Infinity ? `more than ${milliseconds(buckets.at(-2)?.[0] * 1000)}` : milliseconds(bound * 1000);
    };
    const shares = [[0.5, '50 % within'], [0.99, '99 % within'], [1, 'All within']];
    replace(part, card('Emit-to-write latency on this node',
      facts(shares.map(([share, name]) => [name, below(share) ?? 'nothing was written']))));
    part.hidden = false;
    this.#buckets = buckets;
  };
}

function scope({ name, clustered }) {
  const exception = clustered ? ' Only the table of nodes covers the whole cluster.' : '';
  return make('p', {}, `These figures are for node ${name}.${exception}`);
}

function nodes({ node, now, cluster }) {
  const own = {
    name: node.name, own: true, version: node.version, state: node.phase, connections: now.connections, rooms: now.rooms,
  };
  const peers = cluster.peers ?? [];
  // What a node said last that is gone does not hold any more.
  const gone = peers.filter((it) => !it.alive)
    .map(({ name, state: last }) => ({ name, isGone: true, state: last === 'left' ? 'left' : 'dead' }));
  const unlisted = unlistedOf(cluster).map((name) => ({ name, isGone: true, state: 'missing' }));
  const all = [own, ...peers.filter((it) => it.alive), ...gone, ...unlisted];
  const state = ({ state: told }) => pill(told, told === 'ready');
  const link = (it) => {
    if (it.own) return 'this node';
    if (it.isGone) return 'unreachable';
    if (!it.linked || !it.heard) return pill(it.linked ? 'outbound only' : 'not linked', false);
    return pill(it.inStep ? 'linked' : 'linked, not in sync', it.inStep);
  };
  const columns = [
    { title: 'Node', wide: true, show: ({ name }) => make('strong', {}, name) },
    { title: 'State', show: state },
    { title: 'Link', show: link },
    { title: 'Round trip', number: true, show: ({ roundTripMs }) => milliseconds(roundTripMs) },
    { title: 'Queued', number: true, show: ({ waitingBytes }) => known(waitingBytes, bytes) },
    { title: 'Connections', number: true, show: ({ connections }) => known(connections, count) },
    { title: 'Rooms', number: true, show: ({ rooms }) => known(rooms, count) },
    { title: 'Version', show: ({ version }) => version },
  ];
  const title = cluster.clustered ? `Nodes of ${cluster.name}` : 'Node';
  const notices = describeProblems(cluster).map((text) => make('p', { className: 'notice' }, text));
  return card(title, ...notices, table(title, columns, all));
}

function describeProblems({ missing, joinProblems = [], refusals = [] }) {
  return [
    ...(missing?.count ? [`The cluster lacks ${missing.count} of its ${missing.expected} nodes.`] : []),
    ...joinProblems.map((problem) => `Not ready: ${problem}.`),
    ...refusals.map((refusal) => `Refused: ${refusal}.`),
  ];
}

const known = (value, format) => (value === undefined ? null : format(value));

function backends({ linked, clientsWaiting }) {
  const title = 'Socket.IO servers linked to this node';
  const waiting = clientsWaiting
    ? make('p', { className: 'notice' }, `${count(clientsWaiting)} clients are waiting for a server.`)
    : null;
  if (!linked.length) return card(title, waiting ?? make('p', { className: 'quiet' }, 'No server is linked.'));
  return card(title, ...(waiting ? [waiting] : []), table(title, [
    { title: 'Server', wide: true, show: ({ name, id }) => make('strong', {}, name || id) },
    { title: 'Clients', number: true, show: ({ clients }) => count(clients) },
    { title: 'Queued', number: true, show: ({ waitingBytes }) => bytes(waitingBytes) },
    { title: 'Handled', number: true, show: ({ handled }) => count(handled) },
    { title: 'Average time', number: true, show: ({ averageMs }) => milliseconds(averageMs) },
  ], linked));
}

function errors(totals) {
  const rows = Object.entries(ERRORS).map(([name, title]) => ({ title, value: totals[name] }));
  return card('Errors since this node started', table('Errors', [
    { title: 'Error', show: ({ title }) => title },
    { title: 'Count', number: true, show: ({ value }) => count(value) },
  ], rows));
}

function limits(all) {
  const value = ({ key, value: limit }) => {
    if (limit === 0) return 'off';
    return key === 'limits.outbox' ? bytes(limit) : count(limit);
  };
  return card('Limits on this node', table('Limits', [
    { title: 'Setting', wide: true, show: ({ key }) => make('code', {}, key) },
    { title: 'Limit', number: true, show: value },
    { title: 'Times hit', number: true, show: ({ held }) => count(held) },
  ], all));
}

function health({ node, now, storage, memory, recovery, mongodb, cluster }) {
  const told = ({ status, message }) =>
    make('span', { className: 'told' }, pill(status, status === 'ok'), message && make('span', {}, message));
  const usedMemory = `${bytes(memory.bytes)} of ${bytes(memory.limit)}`;
  const pairs = [
    ['Uptime', duration(node.uptimeSeconds)],
    ['Storage', told(storage)],
    ['Disk free', bytes(storage.freeBytes)],
    ['Storage calls', count(storage.callsUnderWay)],
    ['Memory', memory.shedding ? told({ status: 'shedding', message: usedMemory }) : usedMemory],
    ['History', `${bytes(recovery.bytes)} of ${bytes(recovery.limit)}`],
    ['MongoDB', mongodb ? told(mongodb) : 'not used'],
    ['Shards', count(node.shards)],
    ['Commands waiting', count(now.mailboxCommands)],
    ['Jobs waiting', count(now.jobs)],
  ];
  if (cluster.clustered) {
    pairs.push(['Emits to peers', count(cluster.totals.forwarded)], ['Emits from peers', count(cluster.totals.received)],
      ['Dropped for peers', count(cluster.totals.dropped)]);
  }
  return card('Health of this node', facts(pairs));
}

function closes(all) {
  const rows = Object.entries(all).filter(([, value]) => value > 0).sort(([, one], [, other]) => other - one);
  const title = 'Closed connections on this node';
  if (!rows.length) return card(title, make('p', { className: 'quiet' }, 'None since the start.'));
  return card(title, table('Closed connections', [
    { title: 'Reason', show: ([name]) => words(name) },
    { title: 'Count', number: true, show: ([, value]) => count(value) },
  ], rows));
}
