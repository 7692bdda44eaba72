import type { FromNode, ToNode } from "./words";

/** Stands in rooms of an application behind its name, and before it. */
const MARK = "\u0001";

/**
 * The room of all sockets of an application that has a name. At a node, what is called just so has those of all such
 * applications: the one without a name leaves them out.
 */
export const EVERYBODY = MARK;

/** The applications whose servers live in this process, by the nodes that they are linked to. */
const living = new Map<string, Set<string>>();

/**
 * A name for one more server of this process, which shares its clients with servers of that name in others. The
 * first has none; others are told apart by their paths, or by their order where those are the same.
 */
export function claim(nodes: string, path: string): string {
  const names = living.get(nodes) ?? new Set();
  living.set(nodes, names);
  let name = "";
  for (let nth = 1; names.has(name); nth += 1) name = nth === 1 ? path : `${path} ${nth}`;
  names.add(name);
  return name;
}

/** Its server is closed. */
export function give(nodes: string, name: string): void {
  living.get(nodes)?.delete(name);
}

/** A server, as those who come to a node itself may ask for it. */
export interface Seat {
  application: string;
  path: string;
  takes: boolean;
  /** Whether it has a port to itself, not that of the application's HTTP server. */
  isApart: boolean;
  /** The nodes that it is linked to now. */
  readonly linked: Set<string>;
}

/** The servers of this process, by the nodes that they are linked to. */
const seats = new Map<string, Set<Seat>>();

export function sit(nodes: string, seat: Seat): void {
  seats.set(nodes, (seats.get(nodes) ?? new Set()).add(seat));
}

export function rise(nodes: string, seat: Seat): void {
  seats.get(nodes)?.delete(seat);
}

/**
 * Another server that those are for who come to a node itself and ask for this one's path: they name nothing else. Of
 * several applications it is that on the application's HTTP server.
 */
function meant(nodes: string, seat: Seat): Seat | undefined {
  const same = [...(seats.get(nodes) ?? [])].filter(({ path, takes }) => takes && path === seat.path);
  const first = same.find(({ isApart }) => !isApart) ?? same[0];
  return first?.application === seat.application ? undefined : first;
}

/** The path that a node is told of; one that nobody can ask for, if such clients are for another server. */
export function pathOf(nodes: string, seat: Seat): string {
  return meant(nodes, seat) ? `${seat.path} of ${seat.application}` : seat.path;
}

/** Whether a node may still have clients for another server, and would give them to this one. */
export function isEarly(nodes: string, seat: Seat, node: string): boolean {
  return meant(nodes, seat)?.linked.has(node) === false;
}

/** What an application says, with the names that its rooms have at a node, where others have theirs, too. */
export function outward(word: ToNode, application: string): ToNode {
  if ("packet" in word || "done" in word) return word;
  const named = (room: string): string =>
    application === "" && !room.startsWith(MARK) ? room : MARK + application + MARK + room;
  const change = <T extends { rooms: string[] }>(it: T): T => ({ ...it, rooms: it.rooms.map(named) });
  const emit = <T extends { rooms: string[]; except: string[] }>(it: T): T => {
    const except = it.except.map(named);
    if (it.rooms.length > 0) return { ...change(it), except };
    if (application === "") return { ...it, except: [...except, EVERYBODY] };
    return { ...it, rooms: [named(EVERYBODY)], except };
  };
  if ("join" in word) {
    const join = change(word.join);
    if (application !== "" && word.join.rooms.includes(EVERYBODY)) join.rooms.push(EVERYBODY);
    return { join };
  }
  if ("leave" in word) return { leave: change(word.leave) };
  if ("emit" in word) return { emit: emit(word.emit) };
  if ("ask" in word) return { ask: { ...word.ask, emit: emit(word.ask.emit) } };
  return word;
}

/** What a node says, with the names that the application has for its rooms. */
export function inward(word: FromNode, application: string): FromNode {
  if (word.packet) return word;
  const start = MARK + application + MARK;
  const change = <T extends { rooms: string[] }>(it: T): T => {
    const rooms = it.rooms.map((room) => (room.startsWith(start) ? room.slice(start.length) : room));
    return { ...it, rooms: rooms.filter((room) => application === "" || room !== EVERYBODY) };
  };
  if (word.connect) return { connect: change(word.connect) };
  if (word.join) return { join: change(word.join) };
  if (word.leave) return { leave: change(word.leave) };
  return word;
}
