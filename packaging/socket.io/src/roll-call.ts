import type { Link } from "./link";
import type { Links } from "./links";
import { RoomNames } from "./room-names";
import type { Emit, Packet, RoomEvent } from "./words";

/** Finds the other servers where nodes do not list them, and responds to servers that do so. Both predate protocol 4. */
export class RollCall {
  private readonly names: RoomNames;
  private current: object | undefined;

  constructor(private readonly links: Links) {
    this.names = new RoomNames(links);
    links.on("subscribe", (link) => link.hasSubscriptions && link.say({ subscribe: { nsp: "/", rooms: [this.names.serversKey] } }));
  }

  get isRunning(): boolean {
    return this.current !== undefined;
  }

  /** Calls `onEnd` once all servers have responded, unless another roll call has started. */
  start(onFound: (id: string) => void, onEnd: () => void): void {
    const progress = (this.current = { expected: Infinity, responded: 0 });
    const endIfComplete = (): void => {
      if (progress.responded < progress.expected || progress !== this.current) return;
      this.current = undefined;
      onEnd();
    };
    const onCount = (count: number): void => {
      progress.expected = count;
      endIfComplete();
    };
    const onAck = ([text]: Packet): void => {
      onFound((JSON.parse(text.slice(text.indexOf("["))) as string[])[0]);
      progress.responded += 1;
      endIfComplete();
    };
    if (!this.links.hasSubscriptions) return onCount(0);
    const emit: Emit = { nsp: "/", rooms: [this.names.serversKey], except: [], volatile: false, p: ['2["roll call"]'] };
    this.links.ask(emit, this.links.busyTimeout, { onCount, onAck });
  }

  /** Responds to an event if it is another server's roll call, and returns whether it was. */
  respond(link: Link, { q, seq, rooms }: RoomEvent): boolean {
    // The subscription to the namespace brings a second copy, which has a sequence number.
    if (q === null || seq || rooms[0] !== this.names.serversKey) return false;
    const { id } = this.links;
    link.say({ recipients: { q, sids: [id] } });
    link.say({ ack: { q, sid: id, p: [`30${JSON.stringify([id])}`] } });
    return true;
  }
}
