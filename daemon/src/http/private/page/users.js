// Users: who is connected, filtered while one types; and one, with its sockets on all nodes.

import { ask, hasPath, path } from './api.js';
import { acts } from './acts.js';
import { button, card, make, replace, search, table, withoutPath } from './elements.js';
import { count, since } from './format.js';
import { Gaps } from './gaps.js';
import { link, socketTable } from './sockets.js';

const PAGE = 100;
// Nodes have no list of users, so the list is made of the first sockets.
const SOCKETS = 1000;

export class UsersView {
  title = 'Users';
  everyMs = 3_000;
  element = make('div', { className: 'view' });
  #found = make('div', { id: 'user' });
  #gaps = new Gaps();
  #shown = null;
  #sockets = null;

  constructor(id, go) {
    this.id = id;
    this.input = make('input', {
      id: 'user-id', value: id ?? '', maxLength: 128, autocapitalize: 'none', spellcheck: false,
      oninput: () => !this.id && this.#sockets && this.#list(),
    });
    const form = search('Find', [['Id of a user', this.input]], () => go('users', this.input.value));
    this.element.append(form, this.#gaps.element, this.#found);
    if (id && !hasPath(id)) {
      const asked = [['GET', ''], ['POST', '/disconnect'], ['DELETE', '/sessions']];
      this.#found.append(withoutPath(id, asked.map(([method, act]) => [method, `users/${id}${act}`])));
    }
  }

  show(overview) {
    return this.#gaps.heard(overview);
  }

  refresh = async () => {
    if (!this.id) {
      this.#sockets = await ask('GET', `/api/v1/sockets?limit=${SOCKETS}`);
      this.#gaps.answered(this.#sockets);
      return this.#list();
    }
    if (!hasPath(this.id)) return;
    const user = await ask('GET', `${path('users', this.id)}?limit=${PAGE}`);
    this.#gaps.answered(user);
    const shown = JSON.stringify([user, this.#gaps.where, user.sockets.map((it) => since(it.since))]);
    if (shown === this.#shown) return;
    this.#shown = shown;
    replace(this.#found, this.#card(user));
  };

  #list() {
    const users = new Map();
    for (const { userId } of this.#sockets.sockets) {
      if (userId?.includes(this.input.value)) users.set(userId, (users.get(userId) ?? 0) + 1);
    }
    const rows = [...users].sort(([one], [other]) => (one < other ? -1 : 1));
    const part = this.#sockets.next ? ` This list covers the first ${count(SOCKETS)} sockets; find others by their id.` : '';
    const text = `${count(rows.length)} connected ${this.#gaps.where}.${part}`;
    const shown = JSON.stringify([text, rows]);
    if (shown === this.#shown) return;
    this.#shown = shown;
    const columns = [
      { title: 'User', wide: true, show: ([user]) => link('users', user) },
      { title: 'Sockets', number: true, show: ([, sockets]) => count(sockets) },
    ];
    replace(this.#found, card('Users', make('p', { className: 'quiet small' }, text), table('Users', columns, rows)));
  }

  #card(user) {
    const { where } = this.#gaps;
    const sockets = `${count(user.count)} ${user.count === 1 ? 'socket' : 'sockets'}`;
    const none = this.#gaps.isWhole ? 'not connected' : `not connected ${where}`;
    const text = user.connected ? `${sockets} ${where}` : none;
    const act = (name, label, className) => button(label, {
      key: name, className, onclick: () => acts[name](user.userId, this.refresh, user.connected),
    });
    const shown = card(user.userId, socketTable(user.sockets, this.refresh));
    shown.firstChild.append(
      make('span', { className: user.connected ? 'pill good' : 'pill' }, text),
      make('div', { className: 'buttons' },
        act('user', 'Disconnect user', 'quiet-danger'),
        act('sessions', 'Revoke sessions', 'quiet-danger')));
    return shown;
  }
}
