import { randomUUID } from "node:crypto";
import type { SessionKey } from "./exchange";
import type { Peer } from "./forwarding";
import type { ClientRequest } from "./request";
import type { Opened } from "./words";

/** The header by which a node says whose first request it was. */
export const REQUEST = "tidings-request";

/** How long nodes may take to say so, in milliseconds: a client asks for a namespace soon, or is closed. */
const PATIENCE = 60_000;

/** A first request. */
interface Handshake {
  request: ClientRequest;
  /** Who made it, where that is known better here than at the node. */
  peer?: Peer | undefined;
  /** Set for a client of the application's port. */
  session?: SessionKey;
}

/** First requests of clients that the application has let in, until a node says that they are there. */
export class Handshakes {
  /** Two generations share one timer: an entry lives for one to two times `PATIENCE`. */
  private recent = new Map<string, Handshake>();
  private older = new Map<string, Handshake>();
  private timer: NodeJS.Timeout | undefined;

  /** Keeps a request, and who made it. What it is known by nobody can guess. */
  keep(handshake: Handshake): string {
    // Unlike `randomBytes`, this draws its entropy in batches.
    const secret = randomUUID();
    this.recent.set(secret, handshake);
    this.timer ??= setTimeout(() => this.expire(), PATIENCE).unref();
    return secret;
  }

  /** The request with which a client was let in. */
  take({ headers }: Opened): Handshake | undefined {
    const secret = headers?.find((header) => header[0].toLowerCase() === REQUEST)?.[1] ?? "";
    const handshake = this.recent.get(secret) ?? this.older.get(secret);
    if (!this.recent.delete(secret)) this.older.delete(secret);
    return handshake;
  }

  private expire(): void {
    this.older = this.recent;
    this.recent = new Map();
    if (this.older.size > 0) this.timer?.refresh();
    else this.timer = undefined;
  }
}
