import type { SocketId } from "socket.io-adapter";
import { type Target, WHOLE_NAMESPACE } from "./room-names";
import type { RoomAction } from "./words";

/** Number of former rooms that are remembered for each socket. */
const MAX_LEFT_ROOMS = 32;

/** When a membership changed. It is later than an action if either clock says so. */
interface Moment {
  /** The nodes' time up to which actions are known to precede it. */
  at: number;
  /** `performance.now()` at a change that the application made. */
  localTime: number;
  /** Whether the change was that of a missed action. */
  isMissed?: boolean;
}

interface SocketHistory {
  connected: Moment;
  joined: Map<string, Moment>;
  /** Oldest first. */
  left?: Map<string, Moment>;
  /** The latest leave that `left` has dropped. */
  forgotten?: Moment;
}

/** A backend's action, on this process's clock too. */
interface ActionTime {
  at: number;
  localTime: number;
  isMissed: boolean;
}

/**
 * When the sockets that this process holds joined and left their rooms. An action that arrives late, or again, changes
 * only what preceded it.
 */
export class RoomHistory {
  private readonly sockets = new Map<SocketId, SocketHistory>();
  /** The nodes' time of the newest action so far. */
  private newestAt = 0;

  get ids(): SocketId[] {
    return [...this.sockets.keys()];
  }

  get isEmpty(): boolean {
    return this.sockets.size === 0;
  }

  /** `isConnecting` marks the join of the socket's own room. A middleware can join others before. */
  onJoin(id: SocketId, keys: string[], isConnecting: boolean): void {
    const now = this.now();
    const history = this.sockets.get(id) ?? { connected: now, joined: new Map<string, Moment>() };
    this.sockets.set(id, history);
    if (isConnecting) history.connected = now;
    for (const key of keys) record(history, key, true, now);
  }

  onLeave(id: SocketId, key: string): void {
    const history = this.sockets.get(id);
    if (history) record(history, key, false, this.now());
  }

  remove(id: SocketId): void {
    this.sockets.delete(id);
  }

  /** Notes an action's arrival. Returns `undefined` for a node that does not tell its time. */
  onAction({ at, age }: RoomAction): ActionTime | undefined {
    if (typeof at !== "number") return undefined;
    this.newestAt = Math.max(this.newestAt, at);
    return { at, localTime: performance.now() - (age ?? 0), isMissed: typeof age === "number" };
  }

  /** Returns whether a target selected a socket at that time. `keys` are its present rooms, including the implicit ones. */
  wasSelected(id: SocketId, keys: ReadonlySet<string>, { rooms, except }: Target, time: ActionTime): boolean {
    const history = this.sockets.get(id);
    if (!history || isLater(history.connected, time)) return false;
    const wasIn = (key: string): boolean => (keys.has(key) ? !isLater(history.joined.get(key), time) : isLater(history.left?.get(key), time));
    return rooms.some((key) => key === WHOLE_NAMESPACE || wasIn(key)) && !except.some(wasIn);
  }

  /** Calls `change`, which joins or leaves a room for an action, unless the membership has changed since. */
  apply(id: SocketId, key: string, isJoin: boolean, time: ActionTime | undefined, change: () => void): void {
    const history = this.sockets.get(id);
    if (!history || !time) return change();
    const last = history.joined.get(key) ?? history.left?.get(key) ?? (isJoin ? history.forgotten : undefined);
    // An action that was not missed follows all that the application has done, whatever the clocks say.
    if ((time.isMissed || last?.isMissed) && isLater(last, time)) return;
    change();
    // A listener may have reversed the change. Another action of the same millisecond may follow it.
    if (history.joined.has(key) === isJoin) record(history, key, isJoin, { at: time.at - 0.5, localTime: -Infinity, isMissed: time.isMissed });
  }

  private now(): Moment {
    return { at: this.newestAt, localTime: performance.now() };
  }
}

function isLater(moment: Moment | undefined, action: ActionTime): boolean {
  return moment !== undefined && (moment.at >= action.at || moment.localTime > action.localTime);
}

function record(history: SocketHistory, key: string, isJoin: boolean, moment: Moment): void {
  history.left?.delete(key);
  if (isJoin) return void history.joined.set(key, moment);
  history.joined.delete(key);
  const left = (history.left ??= new Map<string, Moment>()).set(key, moment);
  if (left.size <= MAX_LEFT_ROOMS) return;
  const [[oldestKey, oldest]] = left;
  left.delete(oldestKey);
  const { at = 0, localTime = 0 } = history.forgotten ?? {};
  history.forgotten = { at: Math.max(at, oldest.at), localTime: Math.max(localTime, oldest.localTime) };
}
