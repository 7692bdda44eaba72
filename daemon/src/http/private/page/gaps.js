// Nodes that are missing from an answer: those that did not answer, and those that were not asked,
// as nothing is heard of them.

import { make } from './elements.js';
import { visible } from './format.js';

// The names of nodes of which nothing is heard. One that was stopped is not missed: it has no clients.
// The roster still lists a dead node after `peers` has dropped it.
export function deadOf({ peers = [], missing }) {
  const dead = peers.filter((it) => !it.alive && it.state !== 'left').map((it) => it.name);
  return [...dead, ...unlistedOf({ peers, missing })];
}

// The names, or else the ids, of the missing members that are not among the peers.
export function unlistedOf({ peers = [], missing }) {
  const unlisted = (missing?.members ?? []).filter(({ name }) => !peers.some((it) => it.name === name));
  return unlisted.map(({ id, name }) => name ?? id);
}

// Who is missing, and how; empty if nobody is.
export function gap(silent = [], dead = []) {
  const unheard = dead.filter((name) => !silent.includes(name));
  const parts = [];
  if (silent.length) parts.push(`${list(silent)} did not answer`);
  if (unheard.length) parts.push(`${list(unheard)} ${unheard.length > 1 ? 'are' : 'is'} not heard of`);
  return parts.join('; ');
}

const list = (names) => new Intl.ListFormat('en-GB').format(names);

// What a view says of them, as long as it is so.
export class Gaps {
  element = make('p', { className: 'notice', role: 'status', hidden: true });
  #silent = [];
  #dead = [];

  // Whether it changes what is to be said.
  heard({ cluster }) {
    this.#dead = deadOf(cluster);
    return this.#show();
  }

  answered({ unreachable = [] }) {
    this.#silent = unreachable;
    this.#show();
  }

  get isWhole() {
    return this.element.hidden;
  }

  get where() {
    return this.isWhole ? 'on all nodes' : 'on the nodes that answered';
  }

  #show() {
    const missing = gap(this.#silent, this.#dead);
    const text = missing && `${missing}: the data shown is incomplete.`;
    const shown = visible(text);
    // The same again would be read out again.
    if (this.element.textContent === shown) return false;
    this.element.textContent = shown;
    this.element.hidden = !shown;
    return true;
  }
}
