// The Tail view: the cluster's connects, subscriptions, refusals, recoveries and emits, newest first.

import { ask } from './api.js';
import { card, make, search, table } from './elements.js';
import { count } from './format.js';

/**
 * @typedef {{atMs: number, node: string, kind: string, rooms: string[], namespace?: string, user?: string,
 *   socket?: string, event?: string, recipients?: number, partial?: boolean, detail?: string, payload?: string}} Line
 */

const MAX_LINES = 300;
const PROBLEMS = ['refused', 'evicted', 'dropped', 'unreachable'];

/** @type {{title: string, number?: boolean, wide?: boolean, long?: boolean, show: (line: Line) => Node | string | undefined}[]} */
const COLUMNS = [
  { title: 'Time', show: ({ atMs }) => new Date(atMs).toLocaleTimeString('en-GB') },
  { title: 'Node', long: true, show: ({ node }) => node },
  { title: 'What', show: ({ kind }) => make('span', { className: PROBLEMS.includes(kind) ? 'error' : '' }, kind) },
  { title: 'User', long: true, show: ({ user, socket }) => (user ? make('span', { title: socket ?? '' }, user) : socket) },
  { title: 'Event', wide: true, show: ({ event }) => event },
  { title: 'Rooms', wide: true, show: describeRooms },
  { title: 'Recipients', number: true, show: describeRecipients },
  { title: 'Detail', wide: true, show: ({ detail, payload }) => [detail, payload].filter(Boolean).join(': ') || undefined },
];

export class TailView {
  title = 'Tail';
  element = make('div', { className: 'view' });
  #table = table('Activity', COLUMNS, []);
  /** @type {{watch?: string, user?: string, room?: string, payloads?: boolean}} */
  #request = {};
  /** @type {string[]} */
  #unreachableNodes = [];
  #isPolling = false;
  #isStopped = false;
  /** @type {unknown} */
  #error = null;

  constructor() {
    const user = make('input', { id: 'tail-user', maxLength: 128, spellcheck: false });
    const room = make('input', { id: 'tail-room', maxLength: 1024, spellcheck: false });
    const payloads = make('select', { id: 'tail-payloads' }, make('option', {}, 'Hidden'), make('option', {}, 'Shown'));
    const stop = make('button', { type: 'button', className: 'plain' }, 'Stop');
    stop.onclick = () => (this.#isStopped = stop.disabled = true);
    const form = search('Watch', [['User', user], ['Room', room], ['Payloads', payloads]], () => {
      this.#request = { user: user.value || undefined, room: room.value || undefined, payloads: payloads.value === 'Shown' };
      this.#isStopped = stop.disabled = false;
      this.#unreachableNodes = [];
      this.#table.tBodies[0].replaceChildren();
      this.#poll();
    });
    form.append(stop);
    const note = make('p', { className: 'quiet small' }, `The latest ${MAX_LINES} lines from all nodes, newest first.`);
    this.element.append(form, card('Activity', note, this.#table));
  }

  /** @returns {boolean} Whether a new overview calls for a refresh. */
  show() {
    return false;
  }

  /**
   * Restarts polling if it has failed, and throws that failure for the page to show.
   * @returns {void}
   */
  refresh() {
    this.#poll();
    if (this.#error) throw this.#error;
  }

  /**
   * Polls while the view is open, also in a background tab. The node paces the requests.
   * @returns {Promise<void>}
   */
  async #poll() {
    if (this.#isPolling) return;
    this.#isPolling = true;
    try {
      while (this.element.isConnected && !this.#isStopped) {
        const request = this.#request;
        const { watch, lines } = await ask('POST', '/admin/tail', request);
        request.watch = watch;
        this.#error = null;
        if (request === this.#request) this.#prepend(lines);
      }
    } catch (error) {
      this.#error = error;
    } finally {
      this.#isPolling = false;
    }
  }

  /**
   * @param {Line[]} lines
   * @returns {void}
   */
  #prepend(lines) {
    const fresh = lines.filter(({ kind, node }) => kind !== 'unreachable' || !this.#unreachableNodes.includes(node));
    this.#unreachableNodes = lines.filter(({ kind }) => kind === 'unreachable').map(({ node }) => node);
    const body = this.#table.tBodies[0];
    body.prepend(...table('', COLUMNS, fresh.slice(-MAX_LINES).reverse()).tBodies[0].rows);
    while (body.rows.length > MAX_LINES) body.deleteRow(-1);
  }
}

/**
 * @param {Line} line
 * @returns {string | undefined}
 */
function describeRooms({ rooms, namespace = '/' }) {
  return [rooms.join(', '), namespace !== '/' && `in ${namespace}`].filter(Boolean).join(' ') || undefined;
}

/**
 * @param {Line} line
 * @returns {string | undefined}
 */
function describeRecipients({ recipients, partial }) {
  return recipients === undefined ? undefined : `${count(recipients)}${partial ? '+' : ''}`;
}
