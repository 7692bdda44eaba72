// Keeps the node's copy of this connection's presence states equal to what the subscriptions have set.
import type { Reply } from "./protocol.js";
import type { Handle } from "./types.js";

const NO_STATE = "null";

interface RoomCopy {
  owner: Handle;
  /** The last state that the node has accepted, or refused for good. */
  json?: string;
  isBusy?: boolean;
}

export class OwnPresence {
  /** Each state as JSON, in the order of setting, because the newest counts if subscriptions share a room. */
  private readonly wanted = new Map<Handle, string>();
  private readonly copies = new Map<string, RoomCopy>();

  constructor(
    private readonly request: (argument: object, onReply: (reply: Reply) => void) => void,
    private readonly onChange: () => void,
  ) {}

  set(owner: Handle, state: unknown): void {
    const json = JSON.stringify(state) ?? NO_STATE;
    this.wanted.delete(owner);
    if (json !== NO_STATE && owner.status !== "closed") this.wanted.set(owner, json);
    this.onChange();
  }

  /** A recovery may or may not restore the newest state, so each is sent again. */
  handleDisconnect(): void {
    for (const [room, { owner }] of this.copies) this.copies.set(room, { owner });
  }

  /** Sends what has changed. `joined` are the rooms that the socket is in. */
  send(joined: ReadonlySet<string>): void {
    for (const owner of this.wanted.keys()) {
      if (owner.status === "closed") this.wanted.delete(owner);
      else for (const room of owner.rooms) this.copies.set(room, Object.assign(this.copies.get(room) ?? {}, { owner }));
    }
    for (const [room, copy] of this.copies) {
      const json = this.wanted.get(copy.owner) ?? NO_STATE;
      if (!joined.has(room) || (json === NO_STATE && copy.json === json && !copy.isBusy)) this.copies.delete(room);
      else if (!copy.isBusy && copy.json !== json) this.update(room, copy, json);
    }
  }

  private update(room: string, copy: RoomCopy, json: string): void {
    const release = (): void => {
      copy.isBusy = false;
      this.onChange();
    };
    copy.isBusy = true;
    this.request({ room, state: JSON.parse(json) }, (reply) => {
      if (!reply.ok && ["rate_limited", "unavailable"].includes(reply.error.code)) {
        return void setTimeout(release, (reply.error.retryAfter ?? 1) * 1000);
      }
      copy.json = json;
      release();
      if (!reply.ok && json !== NO_STATE) copy.owner.report(reply.error);
    });
  }
}
