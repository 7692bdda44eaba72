// The server side of a program: namespaces, middlewares, and handlers that record what they see.

/** A namespace that every connection joins, for the runner's markers. Programs do not touch it. */
export const MARKER_NAMESPACE = "/markers";

/** The event by which a client has the statements of a `handler` step run. */
export const RUN_EVENT = "run";

const STATIC_NAMESPACES = ["/", "/chat", "/é/x y"];

export class Application {
  /** The latest marker from the other server. */
  relayedMarker = 0;

  constructor(run, io, index) {
    Object.assign(this, { run, io, index });
    this.#serveMarkers();
    for (const name of STATIC_NAMESPACES) this.#observe(this.#serve(io.of(name)));
    this.parent = this.#serve(io.of(/^\/dynamic-\d$/));
    this.#serve(io.of((name, _auth, next) => this.#proceed(() => next(null, /^\/checked-\d$/.test(name)))));
    io.on("new_namespace", (nsp) => {
      if (run.program.servers === 1) run.record("server", "new_namespace", nsp.name);
      this.#observe(nsp);
    });
    io.on("between servers", (...args) => {
      run.record("other server", "serverSideEmit", ...args);
      if (typeof args.at(-1) === "function") args.pop()(args);
    });
  }

  /** Returns the variables of statements that run for a client's socket, which may be missing. */
  scope(name, socket) {
    const { io, parent, run } = this;
    return {
      io,
      parent,
      socket,
      // `io.of` would turn a child of the function into a static namespace.
      nsp: socket?.nsp ?? (name.startsWith("/checked") ? undefined : io.of(name)),
      socketOf: (client) => run.socketOf(client, name),
      idOf: (client) => run.socketOf(client, name)?.id ?? "nobody",
    };
  }

  #serveMarkers() {
    const { run } = this;
    this.markers = this.io.of(MARKER_NAMESPACE);
    this.markers.on("relay", (marker) => {
      this.relayedMarker = marker;
      this.markers.emit("marker", this.index, marker);
      run.notify();
    });
    this.markers.on("connection", (socket) => {
      const client = run.clients[socket.handshake.query.client];
      Object.assign(client, { isOpenOnServer: true, server: this.index });
      socket.on("marker", (server, marker) => {
        client.markers[server] = marker;
        run.notify();
      });
      socket.conn.on("close", () => {
        client.isOpenOnServer = false;
        run.record(`server's connection of ${client.name}`, "closed");
      });
    });
  }

  #serve(nsp) {
    const { run } = this;
    if (run.program.setup.namespaceMiddleware) {
      nsp.use((socket, next) => {
        run.record(run.register(socket), "middleware", socket.id, socket.handshake.auth.token);
        this.#runHandler("middleware", socket);
        const { auth } = socket.handshake;
        const error = "reject" in auth ? Object.assign(new Error("rejected"), { data: auth.reject }) : undefined;
        this.#proceed(() => next(error));
      });
    }
    return nsp.on("connection", (socket) => this.#accept(socket));
  }

  #accept(socket) {
    const { run } = this;
    const { setup } = run.program;
    const observer = run.register(socket);
    const { id, recovered, rooms, data, handshake } = socket;
    run.record(observer, "connection", id, { recovered, rooms, data }, describeHandshake(handshake));
    for (const event of ["disconnecting", "disconnect"]) {
      socket.on(event, (reason) => {
        run.record(observer, event, id, reason, socket.rooms);
        this.#runHandler(event, socket);
      });
    }
    socket.on("error", (error) => run.record(observer, "error", id, error));
    for (const event of ["x", "y", "message", 7, ""]) {
      socket.on(event, (...args) => {
        run.record(observer, "event", id, event, ...args);
        if (typeof args.at(-1) === "function") args.pop()(...args);
      });
    }
    socket.on(RUN_EVENT, () => run.executeAll(run.step.statements, this.scope(socket.nsp.name, socket)));
    // These run before earlier events have reached their handlers, or after, as packets are batched.
    socket.onAny((...event) => run.record(`${observer}, onAny`, "event", id, ...event));
    if (setup.socketMiddleware) {
      socket.use((event, next) => {
        run.record(`${observer}, socket.use`, "event", id, ...event);
        this.#proceed(() => next(event[0] === "y" ? new Error("forbidden") : undefined));
      });
    }
    if (setup.onAnyOutgoing) {
      // An event from another server has been encoded, so only its name and length can be the same.
      // MessagePack also changes a lone surrogate.
      const name = (event) => (run.program.options.parser ? typeof event[0] : event[0]);
      const comparable = (event) => (run.program.servers === 1 ? event : [name(event), event.length]);
      socket.onAnyOutgoing((...event) => run.trace.recordEvent(`${observer}, onAnyOutgoing`, socket.nsp.name, comparable(event)));
    }
    this.#runHandler("connection", socket);
  }

  #observe(nsp) {
    const { run } = this;
    const register = (id) => nsp.sockets.has(id) && run.register(nsp.sockets.get(id));
    for (const event of ["join-room", "leave-room"]) {
      nsp.adapter.on(event, (room, id) => {
        register(id);
        run.record(`rooms of ${run.trace.describe(id)}`, event, room);
      });
    }
    // Each of two servers creates and deletes rooms for its own members.
    for (const event of run.program.servers === 1 ? ["create-room", "delete-room"] : []) {
      nsp.adapter.on(event, (room) => {
        register(room);
        run.record(`room ${run.trace.describe(room)} of ${nsp.name}`, event);
      });
    }
  }

  #runHandler(name, socket) {
    this.run.executeAll(this.run.program.handlers[name], this.scope(socket.nsp.name, socket));
  }

  /** Continues a middleware, at once or in a later turn of the event loop. */
  #proceed(next) {
    this.run.noteActivity();
    if (this.run.program.setup.asyncMiddleware) this.run.defer(next);
    else next();
  }
}

/** Returns the parts of a handshake that do not depend on the time, the port or the session. */
export function describeHandshake({ auth, query, headers, address, secure, xdomain }) {
  const { pid, offset, ...ownAuth } = auth;
  const recovery = [typeof pid, typeof offset];
  return { auth: ownAuth, recovery, query: query.text, header: headers["x-test"], address, secure, xdomain };
}
