// PURE: draws a program. Its steps come in episodes, so that emits and removals meet in one room.
import { Model } from "./model.mjs";
import { BACKEND_NODE, CRASHING_NODE, CROWDS, isRecoverable, REFUSED_ROOMS, ROLE_ROOM, ROOM_COUNTS, ROOMS, roomsOf, SENTINEL_ROOMS } from "./program.mjs";

const USERS = { ann1: "ann", ann2: "ann", bob1: "bob" };

export function generateProgram(random, setup) {
  return new Generator(random, setup).generate();
}

class Generator {
  steps = [];
  emitCount = 0;

  constructor(random, setup) {
    Object.assign(this, { random, setup, nodeCount: setup.nodeCount });
    this.clients = Object.entries(USERS).map(([name, user]) => ({
      name,
      user,
      isLinked: setup.linked,
      login: random.pick(["session", "token"]),
      transport: random.chance(0.1) ? "polling" : "websocket",
      ...(setup.sse && random.chance(0.25) && { transport: "sse", urlRooms: drawUrlRooms(random) }),
    }));
    this.model = new Model(this.clients);
  }

  generate() {
    const { random, model } = this;
    for (const client of model.clients) this.connect(client);
    const count = random.integer(1, 3);
    for (let episode = 0; episode < count; episode++) {
      const client = random.pick(this.online());
      const hasCrash = episode === 0 && this.setup.stopSignal !== undefined;
      const room = hasCrash && random.chance(0.5) ? "log:a" : random.pick(ROOMS);
      if (client) this.episode(client, room, hasCrash);
    }
    if (this.online().length > 0 && random.chance(0.5)) this.overlap(random.pick(this.online()));
    if (this.online().length > 0 && random.chance(0.05)) this.alternate(random.pick(this.online()));
    const remote = this.online().find(({ node }) => node !== BACKEND_NODE);
    if (remote && random.chance(0.05)) this.farewellAfterBurst(remote);
    else if (remote && random.chance(0.3)) this.storedFarewell(remote);
    const subscribers = this.online().filter(({ hasHooks }) => hasHooks);
    if (subscribers.length > 0 && random.chance(0.5)) this.refusal(random.pick(subscribers));
    this.sentinels();
    return { clients: this.clients, steps: this.steps };
  }

  episode(client, room, hasCrash) {
    const { random, model } = this;
    for (const each of this.online()) {
      if (random.chance(0.7)) this.subscribe(each, room);
      if (random.chance(0.3)) this.subscribe(each, random.pick(ROOMS));
    }
    if (hasCrash) this.crash(client, room);
    else this.complicate(client, room);
    this.send(client, this.commands(client, room));
    if (client.subscription) this.add({ type: "await", client: client.name });
    for (const each of model.clients) {
      if (each.status === "offline" || (each.status === "closed" && random.chance(0.6))) this.connect(each);
    }
    if (client.status === "online" && random.chance(0.3)) this.subscribe(client, room);
    if (random.chance(0.7)) this.send(client, this.emits(client, room, 1));
  }

  /** Changes a client's rooms and role around emits that skip it, and then has it recover. */
  overlap(client) {
    const { random } = this;
    const [item, overview] = random.pick([["log:a", "log:b"], ["log:b", "log:a"]]);
    const change = (type, room) => this.send(client, [{ type, room, client: client.name }]);
    const emit = () => this.send(client, random.list(1, 4, () => ({ type: "emit", room: item, also: [overview], ...this.emitOptions(0.3) })));
    const toggle = (meanwhile) => {
      this.add({ type: "toggle", client: client.name, room: item, delayMs: random.integer(0, 2 * (this.setup.rttMs ?? 30)) });
      meanwhile?.();
      this.add({ type: "await", client: client.name });
    };
    const act = () =>
      random.weighted(
        [2, emit],
        [2, () => change(client.rooms.has(ROLE_ROOM) ? "leave" : "join", ROLE_ROOM)],
        [1, () => change("leave", item)],
        [client.status === "online" && !client.isReadOnly ? 4 : 0, () => toggle(random.pick([emit, emit, undefined]))],
      );
    for (const room of [overview, item]) this.subscribe(client, room);
    if (random.chance(0.5)) change("join", ROLE_ROOM);
    emit();
    random.list(1, 3, act);
    this.add({ type: "drop", client: client.name });
    random.list(0, 2, act);
    this.connect(client);
  }

  /** Emits to a client's room and to another, whose snapshot is about to be refused. */
  refusal(client) {
    const { random } = this;
    const room = random.pick(ROOMS);
    const refused = random.chance(0.5) ? REFUSED_ROOMS.find(isRecoverable) : random.pick(REFUSED_ROOMS);
    const target = () =>
      random.weighted(
        [2, () => ({ room, also: [refused] })],
        [2, () => ({ room: refused, also: [room] })],
        [2, () => ({ room, exceptRoom: refused })],
        [1, () => ({ room: refused })],
        [1, () => ({ room })],
      );
    this.subscribe(client, room);
    this.add({ type: "subscribe", client: client.name, room: refused, slowHook: "snapshot" });
    this.send(client, random.list(1, 4, () => ({ type: "emit", ...target(), ...this.emitOptions(0.1) })));
    // A removal from a live or conflated room does not send the emits that wait for the snapshot.
    if (isRecoverable(room) && random.chance(0.3)) this.send(client, [{ type: "leave", room, client: client.name }]);
    this.add({ type: "await", client: client.name });
  }

  /** Puts a sender several round trips behind, with joins and removals in between. */
  alternate(client) {
    const { random } = this;
    const pairs = () => random.list(10, 25, () => ["log:a", "live:a"].map((room) => ({ type: "emit", room }))).flat();
    for (const room of ["log:a", "live:a"]) this.subscribe(client, room);
    const way = random.pick(this.setup.ways.filter((it) => ["stream", "redis", "link"].includes(it)));
    const commands = [...pairs(), ...this.commands(client, "log:a"), ...pairs()];
    if (way) this.add({ type: "send", way, commands: commands.filter((it) => canExpress(way, it, client)) });
  }

  /** Removes a client while its last event is queued behind those of strangers. */
  farewellAfterBurst(client) {
    const removal = this.random.pick([{ type: "logout" }, { type: "disconnect", close: false }]);
    this.add({ type: "burst" });
    this.send(client, [{ type: "emit", user: client.user }, { ...removal, client: client.name }]);
  }

  /** Logs a client out while its last event may still be on its way from a third node. */
  storedFarewell(client) {
    this.subscribe(client, "log:a");
    this.send(client, [{ type: "emit", room: "log:a" }, { type: "logout", client: client.name }]);
  }

  complicate({ name: client, rooms, isReadOnly, hasHooks }, room) {
    const { random } = this;
    const newRoom = rooms.has(room) ? random.pick(ROOMS.filter((it) => !rooms.has(it))) : room;
    const subscribe = (slowHook) => this.add({ type: "subscribe", client, room: newRoom, slowHook });
    random.weighted(
      [5, () => {}],
      [isReadOnly ? 5 : 2, () => this.add({ type: "drop", client })],
      [newRoom === room && hasHooks ? 6 : 0, () => subscribe("subscribe")],
      [newRoom && hasHooks ? 3 : 0, () => subscribe("snapshot")],
    );
  }

  commands(client, room) {
    const { random } = this;
    const selector = () => (random.chance(0.6) ? { user: client.user } : { client: client.name });
    const action = () =>
      random.weighted(
        [client.rooms.has(room) ? 2 : 12, () => ({ type: "join", room, ...selector() })],
        [6, () => ({ type: "leave", room, ...selector() })],
        [1, () => ({ type: "leave", room, membersOf: room })],
        [3, () => ({ type: random.pick(["join", "join", "leave"]), room: ROLE_ROOM, ...selector() })],
        [2, () => ({ type: "disconnect", ...selector(), close: random.chance(0.5) })],
        [3, () => ({ type: "logout", ...selector() })],
      );
    const rest = random.list(1, 2, () => [action(), ...this.emits(client, room, 0)]);
    return [...this.emits(client, room, 1), ...rest.flat()];
  }

  emits({ user }, room, min) {
    const { random } = this;
    const several = () => ({ room, also: ROOMS.filter((it) => it !== room && random.chance(0.5)) });
    return random.list(min, 3, () => ({
      type: "emit",
      ...random.pick([{ room }, { room }, { room }, several(), { user }, { room: random.pick(ROOMS) }]),
      ...this.emitOptions(0.1),
    }));
  }

  emitOptions(roleChance) {
    const { random } = this;
    return {
      ...(random.chance(0.1) && { except: random.pick(Object.values(USERS)) }),
      ...(random.chance(0.1) && { exceptClient: random.pick(Object.keys(USERS)) }),
      ...(random.chance(roleChance) && { exceptRole: true }),
      ...(random.chance(0.03) && { roomCount: random.pick(ROOM_COUNTS) }),
      ...(random.chance(0.02) && { crowd: random.pick(CROWDS) }),
      ...(random.chance(0.04) && { volatile: true }),
    };
  }

  /** Splits commands into steps, each for a way that can express its part. */
  send(client, commands) {
    const { random } = this;
    while (commands.length > 0) {
      const way = random.pick(this.setup.ways.filter((it) => canExpress(it, commands[0], client)));
      const part = [commands.shift()];
      const isFull = () => way === "http" || (way === "hook" && part.at(-1).type === "disconnect");
      while (commands.length > 0 && !isFull() && canExpress(way, commands[0], client) && random.chance(0.9)) {
        part.push(commands.shift());
      }
      if (way !== "hook") this.add({ type: "send", way, commands: part });
      else this.add({ type: "send", way, client: client.name, commands: part.map((it) => forHook(it, client)) });
    }
  }

  connect({ name }) {
    this.add({ type: "connect", client: name, node: this.random.integer(0, this.nodeCount - 1) });
  }

  subscribe({ name, rooms, isReadOnly }, room) {
    if (rooms.has(room)) return;
    if (isReadOnly) return this.add({ type: "send", way: "http", commands: [{ type: "join", room, client: name }] });
    this.add({ type: "subscribe", client: name, room });
    this.add({ type: "await", client: name });
  }

  crash(client, room) {
    for (const { name, node } of this.online()) if (node === CRASHING_NODE) this.add({ type: "drop", client: name });
    this.add({ type: "crash" });
    this.nodeCount -= 1;
    // An emit before the leave would often wait until the failover is over.
    if (this.random.chance(0.4)) this.send(client, [{ type: "leave", room, membersOf: room }, { type: "emit", room }]);
  }

  /** Ends the program with events that follow any forbidden one. */
  sentinels() {
    const users = [...new Set(this.online().map(({ user }) => user))];
    if (users.length === 0) return;
    const joins = SENTINEL_ROOMS.map((room) => ({ type: "join", room, users }));
    // A second conflated value waits for the interval, as a forbidden one would.
    const rooms = [...SENTINEL_ROOMS, "last:end"].map((room) => ({ type: "emit", room }));
    this.add({ type: "send", way: "http", commands: joins });
    this.add({ type: "send", way: "batch", commands: [...rooms, ...users.map((user) => ({ type: "emit", user }))] });
  }

  online() {
    return this.model.clients.filter(({ status }) => status === "online");
  }

  add(step) {
    for (const command of step.commands ?? []) if (command.type === "emit") command.id = ++this.emitCount;
    step.index = this.steps.length;
    this.steps.push(step);
    const client = this.model.client(step.client);
    this.model.apply({ ...step, isRecovered: client?.status === "offline" && !client.isInDoubt });
  }
}

/** Draws at most one room of each channel. */
function drawUrlRooms(random) {
  return ["live:a", "last:a", random.pick(["log:a", "log:b"])].filter(() => random.chance(0.6));
}

function canExpress(way, command, client) {
  const { type, room, also, roomCount, crowd, except, exceptClient, exceptRole, exceptRoom, volatile } = command;
  if (type === "logout") return way === "http";
  if (way === "batch" || way === "stream") return type === "emit";
  if (way === "admin") return ![also, roomCount, crowd, except, exceptClient, exceptRole, exceptRoom, volatile].some(Boolean);
  // A link that breaks loses everything else.
  if (way === "broken") return type === "emit" && room !== undefined && roomsOf(command).every(isRecoverable) && !volatile;
  if (way === "hook" && client.isReadOnly) return false;
  if (way === "hook") return client.status === "online" && client.node === BACKEND_NODE && !client.subscription;
  return true;
}

/** A hook's actions apply to the client whose event it answers. */
function forHook(command, { name }) {
  const { type, room, close } = command;
  return type === "emit" ? command : { type, room, close, client: name };
}
