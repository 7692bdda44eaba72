// Generates a program (see program.mjs) from a seed.
//
// A program must have one possible outcome on Socket.IO, also when its clients are split between two
// servers. The conditions on the weights below leave out what would be a race.
import { Random } from "../../clients/lib/random.mjs";
import { anyValue, EVENTS, OBJECT_ROOMS, ODD_EVENTS, plainValue, ROOM_GROUPS } from "./values.mjs";

/** `/dynamic-*` is matched by a regular expression and `/checked-*` by a function. */
const NAMESPACES = ["/", "/", "/", "/chat", "/chat", "/é/x y", "/dynamic-1", "/dynamic-2", "/checked-1"];

const REPLIES = ["ack(...args)", "ack(...args)", "ack({ args }, 2)", "ack()", 'ack(1); ack("again")', "void ack"];

/** Each server option with its probability and values. `parser` is resolved by the runner. */
const OPTIONS = {
  transports: [0.08, ["websocket"], ["websocket"], ["polling"], ["websocket", "polling"]],
  allowUpgrades: [0.04, false],
  connectionStateRecovery: [0.25, {}, { skipMiddlewares: false }],
  parser: [0.08, "msgpack"],
  allowEIO3: [0.08, true],
  perMessageDeflate: [0.1, true, { threshold: 0 }],
  httpCompression: [0.1, false, { threshold: 0 }],
  maxHttpBufferSize: [0.15, 50_000, 50_000, 1_200_000],
  cleanupEmptyChildNamespaces: [0.25, true],
  cookie: [0.1, true, { name: "route", httpOnly: false }],
  path: [0.15, "/custom", "/a/b/"],
  pingInterval: [0.05, 40_000],
  pingTimeout: [0.05, 30_000],
};

export function generate(seed) {
  return new Generator(new Random(seed)).program();
}

class Generator {
  constructor(random) {
    this.random = random;
    this.isSingle = random.chance(0.7);
    this.options = {};
    for (const [name, [probability, ...values]] of Object.entries(OPTIONS)) {
      if (random.chance(probability)) this.options[name] = random.pick(values);
    }
    // A namespace forgets its sessions when it is removed, which each server decides by its own sockets.
    if (!this.isSingle && this.options.connectionStateRecovery) delete this.options.cleanupEmptyChildNamespaces;
    this.clients = random.list(2, 3, () => ({ transports: this.transports(), reply: [random.pick(REPLIES)] }));
    this.namespaces = random.list(1, 2, () => random.pick(NAMESPACES));
    const oddRooms = this.isSingle && random.chance(0.1) ? OBJECT_ROOMS : random.pick(ROOM_GROUPS);
    this.rooms = random.chance(0.5) ? ['"a"', '"b"'] : ['"a"', ...oddRooms];
    this.hasDisconnectHandlers = random.chance(0.3);
  }

  program() {
    const { random, options, clients } = this;
    const flags = {
      // The node cannot read the packets of another parser.
      connectToNode: !options.parser && random.chance(0.4),
      unnamedApplication: random.chance(0.1),
      asyncMiddleware: random.chance(0.3),
      namespaceMiddleware: random.chance(0.4),
      socketMiddleware: random.chance(0.3),
      onAnyOutgoing: random.chance(0.3),
    };
    const setup = Object.fromEntries(Object.entries(flags).filter(([, isSet]) => isSet));
    const farewells = () => (this.hasDisconnectHandlers ? random.list(0, 2, () => this.farewell()) : []);
    const handlers = {
      middleware: random.list(0, 2, () => random.pick([this.join(), this.setData(), this.emit("socket"), this.broadcast("socket")])),
      connection: random.list(0, 3, () => this.greeting()),
      disconnecting: farewells(),
      disconnect: farewells(),
    };
    // A client that has received no event cannot recover.
    if (options.connectionStateRecovery) handlers.connection.unshift(['socket.emit("x")']);
    // An old client joins "/" as soon as it connects, and must stay long enough to join the markers' namespace.
    const mayBeOld = options.allowEIO3 && !options.parser && !/\.disconnect\(/.test(handlers.connection.join());
    if (mayBeOld && !setup.connectToNode) Object.assign(clients[0], { isOld: true, transports: clients[0].transports.slice(0, 1) });
    const steps = [
      ...clients.map((_, client) => this.connect({ client, nsp: this.namespaces[0] })),
      ...random.list(3, 8, () => this.steps()).flat(),
    ];
    return { servers: this.isSingle ? 1 : 2, setup, options, clients, handlers, steps };
  }

  transports() {
    const allowed = this.options.transports ?? ["polling", "websocket"];
    if (allowed.length === 1) return allowed;
    return this.random.weighted([18, () => ["websocket"]], [1, () => ["polling"]], [1, () => ["polling", "websocket"]]);
  }

  actor() {
    const { random, namespaces } = this;
    return { client: random.integer(0, this.clients.length - 1), nsp: random.pick([namespaces[0], ...namespaces]) };
  }

  steps() {
    const { random } = this;
    const actor = this.actor();
    const step = (kind, ...statements) => ({ kind, ...actor, statements });
    const meanwhile = () => random.list(0, 3, () => ({ kind: "server", ...this.actor(), statements: this.tick() }));
    const loss = () => random.pick([step("drop"), step("close"), step("server", ["socket.conn.close()"])]);
    return random.weighted(
      [20, () => step("server", ...this.tick())],
      [6, () => step("handler", ...this.tick())],
      [6, () => step("client", ...random.list(1, 3, () => this.clientEmit(this.clients[actor.client])))],
      [5, () => this.connect(actor)],
      [0.5, () => this.connect({ ...actor, nsp: random.pick(["/unknown", "/checked-no"]) })],
      [1.5, () => step("client", ["client.disconnect()"])],
      [this.options.connectionStateRecovery ? 8 : 1.5, () => [loss(), ...meanwhile(), this.connect(actor)]],
      [0.5, () => step("client", this.extremeClientEmit())],
      [2, () => step("server", this.fetchAndUse())],
      // A volatile event is certain to be sent only on an idle WebSocket.
      [this.clients.every((it) => it.transports[0] === "websocket") && 2, () => step("server", this.volatileEmit())],
    );
  }

  connect(actor) {
    const { random } = this;
    const fields = random.weighted(
      [6, () => []],
      [3, () => [`token: ${this.isSingle ? anyValue(random) : plainValue(random)}`]],
      [1, () => [`reject: ${plainValue(random)}`]],
    );
    return { kind: "connect", ...actor, statements: [["client.auth = {", fields, "}"]] };
  }

  /** Returns the statements of one tick on one server. */
  tick() {
    const { random, isSingle } = this;
    // Late acknowledgements close their connections in any order, which disconnect handlers would see.
    const disconnectsMany = (isSingle || !this.hasDisconnectHandlers) && random.chance(0.08);
    const mayAck = !(disconnectsMany && this.hasDisconnectHandlers);
    const statements = random.list(1, 4, () => this.statement(mayAck));
    if (disconnectsMany) {
      const statement = ["nsp", this.selection(), `.disconnectSockets(${random.chance(0.4)})`];
      statements.splice(random.integer(0, statements.length), 0, statement);
    }
    if (random.chance(0.2)) statements.push(this.fetch());
    return statements;
  }

  statement(mayAck) {
    const { random, isSingle } = this;
    // Two servers act in no defined order, so a tick uses only the sockets of one.
    const socket = isSingle && random.chance(0.4) ? `socketOf(${this.actor().client})` : "socket";
    return random.weighted(
      [8, () => this.join(socket)],
      [3, () => [`${socket}.leave(${this.room()})`]],
      [4, () => this.emit(socket)],
      [mayAck && 3, () => this.emitWithAck(socket)],
      [12, () => this.broadcast(socket)],
      [mayAck && 4, () => this.broadcastWithAck(socket)],
      [2, () => ["nsp", this.selection(), `.socketsJoin(${this.roomOrRooms()})`]],
      [1.5, () => ["nsp", this.selection(), `.socketsLeave(${this.roomOrRooms()})`]],
      [1, () => [`socket.disconnect(${random.chance(0.4)})`]],
      [1.5, () => this.setData(socket)],
      [1, () => [`report(${socket}.rooms, ${socket}.data, ${socket}.connected, ${socket}.conn.transport.name)`]],
      [1, () => this.serverSideEmit()],
      [0.5, () => [`${random.pick([socket, "nsp"])}.send(1`, this.arguments(), ")"]],
      [isSingle && 1, () => ["report(nsp.adapter.rooms, nsp.adapter.sids, [...nsp.sockets.keys()])"]],
      // A parent namespace knows only the children on its own server.
      [isSingle && 1, () => this.emit("parent", this.selection())],
      // Socket.IO stores an event for recovery before it fails to encode it, and then cannot replay it.
      [!this.options.connectionStateRecovery && 0.2, () => [`${random.pick([socket, "nsp"])}.emit("x", 1n)`]],
    );
  }

  greeting() {
    return this.random.weighted(
      [8, () => this.join()],
      [3, () => this.emit("socket")],
      [1, () => this.emitWithAck("socket")],
      [4, () => this.broadcast("socket")],
      [0.5, () => this.broadcastWithAck("socket")],
      [2, () => this.setData()],
      [this.isSingle && 1, () => this.fetch()],
      [0.2, () => [`socket.disconnect(${this.random.chance(0.5)})`]],
    );
  }

  farewell() {
    return this.random.weighted(
      [4, () => this.broadcast("socket")],
      [2, () => this.emit("socket.to([...socket.rooms])")],
      [1, () => this.emit("socket")],
      [1, () => this.join()],
    );
  }

  join(socket = "socket") {
    return [`${socket}.join(${this.roomOrRooms()})`];
  }

  setData(socket = "socket") {
    const value = this.isSingle ? anyValue(this.random) : plainValue(this.random);
    return [`${socket}.data.${this.random.pick(["a", "b"])} = ${value}`];
  }

  emit(target, modifiers = [], callback = "") {
    const { random } = this;
    const compress = random.chance(0.1) ? [`.compress(${random.chance(0.5)})`] : [];
    const event = random.pick(random.chance(0.2) ? ODD_EVENTS : EVENTS);
    return [target, [...modifiers, ...compress], `${callback && ".timeout(TIMEOUT)"}.emit(${event}`, this.arguments(), `${callback})`];
  }

  emitWithAck(socket) {
    if (this.random.chance(0.5)) return this.emit(socket, [], ", callback");
    return [`${socket}.emit("x"`, this.arguments(), ", callback)"];
  }

  broadcast(socket) {
    return this.emit(this.random.pick(["nsp", "nsp", `${socket}.broadcast`]), this.selection());
  }

  broadcastWithAck(socket) {
    return this.emit(this.random.pick(["nsp", `${socket}.broadcast`]), this.selection(), ", callback.unordered");
  }

  /** Returns an emit in the main namespace, which exists on both servers. */
  serverSideEmit() {
    return ['io.serverSideEmit("between servers"', this.arguments(plainValue), [this.random.pick(["", ", callback"])], ")"];
  }

  volatileEmit() {
    return this.random.chance(0.3) ? this.emit("socket.volatile") : this.emit("nsp.volatile", this.selection());
  }

  clientEmit({ isOld }) {
    const [target, , call, args] = this.emit("client");
    // An old client sends a malformed packet for attachments that `toJSON` returns.
    const sendable = args.filter((arg) => !isOld || !arg.includes("bytes:"));
    return [target, call, sendable, [this.random.pick(["", ", callback"])], ")"];
  }

  /** Returns an emit that is close to a limit, beyond it, or invalid. */
  extremeClientEmit() {
    const limit = this.options.maxHttpBufferSize ?? 1e6;
    return this.random.weighted(
      [1, () => [`client.emit("x", "z".repeat(${limit - 100}))`]],
      [1, () => [`client.emit("x", "z".repeat(${limit + 100}))`]],
      [1, () => ['client.emit("x", nested(150), callback)']],
      [1, () => [`client.emit("x", Array(${this.random.pick([10, 11])}).fill(Buffer.from([1])))`]],
      [!this.options.parser && 1, () => [`client.emit(${this.random.pick(["null", "{}", "true"])})`]],
      [1, () => ['client.emit("x", Buffer.from([1]), { _placeholder: true, num: 5 })']],
    );
  }

  fetch() {
    return ["nsp", this.selection(), ".fetchSockets().then(callback.sockets, callback)"];
  }

  /** Returns a statement that calls a method of each fetched socket, which may be on the other server. */
  fetchAndUse() {
    const call = this.random.weighted(
      [2, () => `emit("x", ${anyValue(this.random)})`],
      [2, () => `join(${this.roomOrRooms()})`],
      [1, () => `leave(${this.random.pick(this.rooms)})`],
      [!this.hasDisconnectHandlers && 1, () => `disconnect(${this.random.chance(0.5)})`],
    );
    // A remote socket is addressed by the room of its id, which programs let other sockets join and leave.
    const usable = "it.rooms.has(it.id) && !all.some((other) => other !== it && other.rooms.has(it.id))";
    return [`nsp.fetchSockets().then((all) => all.filter((it) => ${usable}).forEach((it) => it.${call}), callback)`];
  }

  selection() {
    const { random } = this;
    return [
      ...random.list(0, random.pick([1, 1, 2]), () => `.${random.pick(["to", "to", "in"])}(${this.roomOrRooms()})`),
      ...(random.chance(0.3) ? [`.except(${this.roomOrRooms()})`] : []),
      ...(this.isSingle && random.chance(0.15) ? [".local"] : []),
    ];
  }

  room() {
    return this.random.chance(0.15) ? `idOf(${this.actor().client})` : this.random.pick(this.rooms);
  }

  roomOrRooms() {
    return this.random.chance(0.75) ? this.room() : `[${this.random.list(0, 3, () => this.room()).join(", ")}]`;
  }

  arguments(value = anyValue) {
    return this.random.list(0, 3, () => `, ${value(this.random)}`);
  }
}
