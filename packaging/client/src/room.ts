// The events of a room, kept for listeners that join later.

/** Maximum length of each list of a room. A listener that needs more gets it from the node. */
const MAX_KEPT_EVENTS = 10_000;

export interface RoomEvent {
  /** Position in the order of arrival. */
  sequence: number;
  name: string;
  args: unknown[];
  rooms: string[];
  /** Position in the history, if the node has stored the event. */
  offset?: string;
}

/** Separates an event's own arguments from those that the node appends. */
export function parseEvent(sequence: number, name: string, received: unknown[]): RoomEvent {
  const last = received.at(-1);
  const index = received.length - (last && typeof last === "object" ? 1 : 2);
  const rooms = (received[index] as { $rooms?: unknown } | undefined)?.$rooms;
  if (!Array.isArray(rooms)) {
    const room = name.startsWith("presence:") && (received[0] as { room?: string } | undefined)?.room;
    return { sequence, name, args: received, rooms: room ? [room] : [] };
  }
  const args = received.slice(0, index);
  if (typeof last === "function") args.push(last);
  return { sequence, name, args, rooms, offset: typeof last === "string" ? last : undefined };
}

export class Room {
  private history: RoomEvent[] = [];
  /** The last `presence:here` and the changes since, or `undefined` if there were too many. */
  private presence: RoomEvent[] | undefined = [];
  /** The newest event of each name in a conflated room. */
  private readonly values = new Map<string, RoomEvent>();

  constructor(
    /** Number of earlier events that the room can replay. */
    private depth: number,
    readonly isComplete: boolean,
    private readonly isConflated: boolean,
  ) {}

  add(event: RoomEvent): void {
    if (event.offset) {
      if (this.history.push(event) > MAX_KEPT_EVENTS) this.depth = Math.min(this.depth, MAX_KEPT_EVENTS);
      if (this.history.length > this.depth) this.history.shift();
    } else if (event.name === "presence:here") {
      this.presence = [event];
    } else if (event.name.startsWith("presence:")) {
      if (this.presence && this.presence.push(event) > MAX_KEPT_EVENTS) this.presence = undefined;
    } else if (this.isConflated) {
      this.values.set(event.name, event);
      if (this.values.size > MAX_KEPT_EVENTS) this.values.delete([...this.values.keys()][0]);
    }
  }

  canReplay(depth: number): boolean {
    return depth <= this.depth && this.presence !== undefined;
  }

  /** Returns what the node would send to a new member. */
  replay(depth: number): RoomEvent[] {
    return [...(depth ? this.history.slice(-depth) : []), ...(this.presence ?? []), ...this.values.values()];
  }
}
