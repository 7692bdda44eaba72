// Collects the earlier events that precede an acknowledgement, over as many requests as it takes.
import type { RoomEvent, RoomState } from "./protocol.js";

interface Received {
  events: RoomEvent[];
  isComplete: boolean;
}

export class Replay {
  private readonly rooms: Map<string, Received>;
  /** Rooms for which the current request has brought events. */
  private readonly answered = new Set<string>();

  /** Takes over the events with offsets. Last values have none. */
  constructor(interrupted?: Replay) {
    this.rooms = new Map([...(interrupted?.rooms ?? [])].filter(([, { events }]) => events[0].offset));
  }

  /** The offset of each room's last event. */
  get offsets(): Record<string, string | undefined> {
    return Object.fromEntries([...this.rooms].map(([name, { events }]) => [name, events.at(-1)?.offset]));
  }

  add(event: RoomEvent): void {
    const [name] = event.rooms;
    const room = this.rooms.get(name);
    if (room && this.answered.has(name)) {
      // The node replays again if a removal makes it read a second snapshot.
      if (event.seq === undefined || event.seq > (room.events.at(-1)?.seq ?? -1)) room.events.push(event);
      return;
    }
    const { events, isComplete } = room && event.isContinued ? room : { events: [], isComplete: true };
    this.rooms.set(name, { events: [...events, event], isComplete: isComplete && !event.isIncomplete });
    this.answered.add(name);
  }

  /** Returns the events, without those of earlier requests that the node has not continued. */
  finish(states: RoomState[]): Received {
    const continued = new Set(states.filter((it) => it.continued).map(({ room }) => room));
    for (const name of this.rooms.keys()) if (!this.answered.has(name) && !continued.has(name)) this.rooms.delete(name);
    const rooms = [...this.rooms.values()];
    return { events: rooms.flatMap((it) => it.events), isComplete: rooms.every((it) => it.isComplete) };
  }
}
