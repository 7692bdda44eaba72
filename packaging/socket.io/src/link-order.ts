import { DISCONNECT, type Hello, type ToNode } from "./words";

interface OrderedLink {
  node: Hello | undefined;
  sync(): Promise<void>;
  barrier(): Promise<void>;
  flushSoon(): void;
}

/**
 * Keeps a server's recoverable events in order with the joins, leaves and disconnects that it sends on its other links.
 * Only one node appends such an event, so it does not keep its place among the messages of the other links.
 */
export class LinkOrder {
  /** Links with a join or leave of a recoverable room that no `sync` has followed. */
  private readonly changedRooms = new Set<OrderedLink>();
  /** Links with recoverable events that may be undelivered, each with the barrier that follows them, if any. */
  private readonly emitters = new Map<OrderedLink, Promise<void> | undefined>();

  /** Records a message, and returns what must happen on other links before it is written. */
  track(link: OrderedLink, message: ToNode): Promise<void>[] {
    const { node } = link;
    const isForCluster = isPassedOn(message);
    const conditions = isForCluster ? this.confirmRoomChanges(link) : [];
    const isLeave = mayChangeRecoverableRoom(node, message, "leave");
    if (isLeave || isDisconnect(message)) conditions.push(...this.confirmEmits(link));
    if (isLeave || mayChangeRecoverableRoom(node, message, "join")) this.changedRooms.add(link);
    if (isForCluster && "emit" in message && mayBeRecoverable(node, message.emit.nsp, message.emit.rooms)) this.emitters.set(link, undefined);
    return conditions;
  }

  /** Forgets a link whose connection is lost. */
  forget(link: OrderedLink): void {
    this.changedRooms.delete(link);
    this.emitters.delete(link);
  }

  private confirmRoomChanges(follower: OrderedLink): Promise<void>[] {
    if (this.changedRooms.size === 0) return [];
    const links = [...this.changedRooms].filter((link) => link !== follower && link.node);
    this.changedRooms.clear();
    for (const link of links) link.flushSoon();
    return links.map((link) => link.sync());
  }

  private confirmEmits(follower: OrderedLink): Promise<void>[] {
    const others = [...this.emitters].filter(([link]) => link !== follower && link.node);
    return others.map(([link, barrier]) => barrier ?? this.startBarrier(link));
  }

  private startBarrier(link: OrderedLink): Promise<void> {
    const barrier = link.barrier().then(() => {
      if (this.emitters.get(link) === barrier) this.emitters.delete(link);
    });
    this.emitters.set(link, barrier);
    link.flushSoon();
    return barrier;
  }
}

/** Whether the node passes a message on to the rest of the cluster. */
function isPassedOn(message: ToNode): boolean {
  if ("emit" in message) return !message.emit.near;
  if ("ask" in message) return !message.ask.emit.near;
  return "action" in message ? !message.action.near : "relay" in message;
}

function isDisconnect(message: ToNode): boolean {
  if ("packet" in message) return message.packet.p[0].startsWith(DISCONNECT);
  return "action" in message ? message.action.disconnect !== undefined : "close" in message;
}

function mayChangeRecoverableRoom(node: Hello | undefined, message: ToNode, change: "join" | "leave"): boolean {
  if ("join" in message) return change === "join" && mayBeRecoverable(node, message.join.nsp, message.join.rooms);
  if ("leave" in message) return change === "leave" && mayBeRecoverable(node, message.leave.nsp, message.leave.rooms);
  return "action" in message && mayBeRecoverable(node, message.action.nsp, message.action[change] ?? []);
}

/** Compares rooms only with the fixed prefix of each template: a false positive merely costs a round trip. */
export function mayBeRecoverable(node: Hello | undefined, nsp: string, rooms: string[]): boolean {
  return (node?.recoverable ?? []).some(([templateNsp, template]) => {
    const [prefix = ""] = template.split("{", 1);
    return templateNsp === nsp && rooms.some((room) => room.startsWith(prefix));
  });
}
