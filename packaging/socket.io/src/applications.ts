/** The applications whose servers live in this process, each with its path, by the nodes that they are linked to. */
const living = new Map<string, Map<string, string>>();

/**
 * A name for one more server of this process, which shares its clients with servers of that name in others. The
 * first has none; others are told apart by their paths, or by their order where those are the same.
 */
export function claim(nodes: string, path: string): string {
  const names = living.get(nodes) ?? new Map<string, string>();
  living.set(nodes, names);
  let name = "";
  for (let nth = 1; names.has(name); nth += 1) name = nth === 1 ? path : `${path} ${nth}`;
  if (name !== "" && [...names.values()].includes(path)) warnAboutGeneratedName(name, path);
  names.set(name, path);
  return name;
}

function warnAboutGeneratedName(name: string, path: string): void {
  process.emitWarning(
    `another open Server in this process was created with the path "${path}", so this one gets the application ` +
      `name "${name}" and misses emits to the default application; close the other Server first, or set the ` +
      `option "application" ("" is the default application)`,
    { code: "TIDINGS_APPLICATION" },
  );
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
