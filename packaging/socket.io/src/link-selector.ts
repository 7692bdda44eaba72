import { randomInt } from "node:crypto";
import type { SessionKey } from "./exchange";
import type { Link } from "./link";

/** How long the link of a session is remembered after its last request, at least. */
const SESSION_TTL_MS = 60_000;

/** Spreads the new clients of an application's port over the nodes, and keeps each with its node. */
export class LinkSelector {
  /** Begins at random, so that many processes with few clients do not all choose the same node. */
  private turn = randomInt(1 << 16);
  /** The links of the polling handshakes that await their responses. */
  private readonly handshakes = new WeakMap<SessionKey, Link>();
  /** Links by session id, in two generations that share one timer. */
  private recent = new Map<string, Link>();
  private older = new Map<string, Link>();
  private timer: NodeJS.Timeout | undefined;

  /** Returns the link for a request whose client the server does not know. `sid` is empty in a handshake. */
  select(usable: readonly Link[], sid: string): Link | undefined {
    if (!sid) return usable.at(this.turn++ % usable.length);
    const link = this.recent.get(sid) ?? this.older.get(sid);
    // Any node passes a request on to the one that holds the session.
    if (!link || !usable.includes(link)) return usable.at(0);
    this.remember(sid, link);
    return link;
  }

  /** Records a polling handshake. The node reports its client only once that has asked for a namespace. */
  begin(session: SessionKey, link: Link): void {
    this.handshakes.set(session, link);
  }

  /** Records the end of a request. After a handshake, `session` has the id from the response. */
  finish(session: SessionKey): void {
    const link = this.handshakes.get(session);
    if (link) this.remember(session.value, link);
  }

  private remember(sid: string, link: Link): void {
    this.recent.set(sid, link);
    this.timer ??= setTimeout(() => this.expire(), SESSION_TTL_MS).unref();
  }

  private expire(): void {
    this.older = this.recent;
    this.recent = new Map();
    if (this.older.size > 0) this.timer?.refresh();
    else this.timer = undefined;
  }
}
