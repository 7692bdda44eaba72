// Combines a socket, its login and its subscriptions, and tracks their status.
import { io, type Socket } from "socket.io-client";
import { reportHandshakeErrors } from "./handshake-errors.js";
import { Listener } from "./listener.js";
import { LiveState } from "./live-state.js";
import { Login } from "./login.js";
import type { Reply } from "./protocol.js";
import { StreamError, StreamReader } from "./stream.js";
import { Subscriptions } from "./subscriptions.js";
import type { ClientError, ConnectOptions, Handle, Status, SubscribeOptions, Unsubscribe } from "./types.js";

const SUBSCRIBE_OPTIONS = ["after", "last", "all", "load", "onState", "onEvent", "onPresence", "onReset", "onSubscribed", "onStatus", "onError"];
/** How long a sent event's refusal is waited for. A hook need not acknowledge at all. */
const SEND_TIMEOUT_MS = 60_000;

/** The open clients that have a `clientId`. */
const clientsById = new Map<string, Client>();

export interface Client {
  /** The Socket.IO socket, for sending events and for those that belong to no subscription. */
  readonly socket: Socket;
  readonly status: Status;
  /** Subscribes to a channel until the returned function is called. */
  subscribe<Events = unknown, Snapshot = unknown>(channel: string, params?: object, options?: SubscribeOptions<Events, Snapshot>): Unsubscribe;
  /** Returns all chunks of the stream in a subscription's room. Unless that finishes, they end with a `StreamError`. */
  readStream<Chunk = string>(channel: string, params?: object): ReadableStream<Chunk>;
  /**
   * Updates the login now, with a new token from `getToken` or by its cookie, and asks again for the rooms of removed
   * subscriptions. Resolves once the login is updated; failures go to `onError`.
   */
  refresh(): Promise<void>;
  /** Reports each change of `status` until the returned function is called. */
  onStatus(observer: (status: Status) => void): () => void;
  /** Ends the connection and all subscriptions for good. */
  close(): void;
}

/** Connects to a node. A path in `url` names the namespace. */
export function connect(url: string, options: ConnectOptions = {}): Client {
  const { onError = logError, clientId } = options;
  if (clientId !== undefined) clientsById.get(clientId)?.close();
  const socket = io(url, { ...options, forceNew: true, retries: 0, autoConnect: false });
  if (!options.parser) liftParserLimits(socket);
  const observers = new Set<(status: Status) => void>();
  /** The subscriptions with `load`, which may have no subscription of their own yet. */
  const liveStates = new Set<LiveState>();
  const readers = new Set<StreamReader<unknown>>();
  let status: Status = "connecting";

  function setStatus(next: Status): void {
    if (status === next || status === "closed") return;
    status = next;
    for (const observer of [...observers]) observer(next);
  }

  function handleLogout(): void {
    if (status !== "logged out") {
      for (const liveState of [...liveStates]) liveState.handleLogout();
      subscriptions.reset();
    }
    for (const reader of [...readers]) reader.end(new StreamError("logged_out", "the client is logged out"));
    setStatus("logged out");
  }

  /** Returns whether it has begun a connection. */
  function connectIfLoggedOut(): boolean {
    const isLoggedOut = status === "logged out" && !socket.active;
    if (isLoggedOut) socket.connect();
    return isLoggedOut;
  }

  /** Returns a function that subscribes to these rooms. The user may have logged in since the last attempt. */
  function prepare(channel: string, params: object = {}): (handlers: SubscribeOptions) => Handle {
    if (status === "closed") throw new Error("the client is closed");
    connectIfLoggedOut();
    const copy = JSON.parse(JSON.stringify(params ?? {}));
    return (handlers) => subscriptions.add(channel, copy, handlers, new Listener(handlers, onError));
  }

  const subscriptions = new Subscriptions(socket, () => setStatus("live"));
  const login = new Login(socket, options, {
    onConnect: (isSameUser) => subscriptions.handleConnect(isSameUser),
    onRenewed: () => subscriptions.handleNewLogin(),
    onRejected: handleLogout,
    onError,
  });
  socket.on("disconnect", (reason) => {
    subscriptions.handleDisconnect();
    if (reason === "io server disconnect") handleLogout();
    else setStatus("reconnecting");
  });
  // The node's refusal of an event without an acknowledgement.
  socket.on("error", (error?: ClientError, ...rest) => typeof error?.code === "string" && rest.length === 0 && onError(error));
  reportHandshakeErrors(socket, onError);
  // The first attempt had to wait for `Login`, which loads the token ahead of it.
  if (options.autoConnect !== false) enableAutoConnect(socket);

  const client: Client = {
    socket,
    get status(): Status {
      return status;
    },
    subscribe(channel: string, params?: object, typedHandlers: object = {}): Unsubscribe {
      const handlers: SubscribeOptions = typedHandlers;
      const subscribe = prepare(channel, params);
      warnOfUnknownOptions(handlers);
      const handle = handlers.load ? new LiveState(subscribe, handlers, onError) : subscribe(handlers);
      if (handle instanceof LiveState) liveStates.add(handle);
      const unsubscribe = (): void => {
        liveStates.delete(handle as LiveState);
        handle.close();
      };
      const report = (error: ClientError): void => handle.report(error);
      const send = (name: string, data?: unknown): void => handle.rooms.forEach((room) => sendEvent(socket, name, { room, data }, report));
      const setPresence = (state: unknown): void => subscriptions.presence.set(handle, state);
      return Object.defineProperty(Object.assign(unsubscribe, { send, setPresence }), "status", { get: () => handle.status }) as Unsubscribe;
    },
    readStream<Chunk>(channel: string, params?: object): ReadableStream<Chunk> {
      const reader: StreamReader<Chunk> = new StreamReader(prepare(channel, params), { onEnd: () => readers.delete(reader), onError });
      readers.add(reader);
      return reader.stream;
    },
    async refresh(): Promise<void> {
      if (!connectIfLoggedOut()) await login.refresh();
      subscriptions.forgetRemovals();
    },
    onStatus(observer: (status: Status) => void): () => void {
      observers.add(observer);
      return () => void observers.delete(observer);
    },
    close(): void {
      if (clientId !== undefined && clientsById.get(clientId) === client) clientsById.delete(clientId);
      for (const reader of [...readers]) reader.end(new StreamError("closed", "the client is closed"));
      for (const liveState of liveStates) liveState.close();
      subscriptions.close();
      login.cancel();
      setStatus("closed");
      socket.disconnect();
    },
  };
  if (clientId !== undefined) clientsById.set(clientId, client);
  return client;
}

function sendEvent(socket: Socket, name: string, argument: object, onRefusal: (error: ClientError) => void): void {
  socket.timeout(SEND_TIMEOUT_MS).emit(name, argument, (_: Error | null, reply?: Reply) => {
    if (reply?.ok === false) onRefusal(reply.error);
  });
}

/** Connects the socket, and those that its manager later creates for other namespaces. */
function enableAutoConnect(socket: Socket): void {
  const create = socket.io.socket.bind(socket.io);
  socket.io.socket = (...args) => {
    const other = create(...args);
    return other.active ? other : other.connect();
  };
  socket.connect();
}

/** The node limits the size of events. One that the parser rejected would end every replay of its room. */
function liftParserLimits(socket: Socket): void {
  const { opts = {} } = (socket.io as unknown as { decoder: { opts?: Record<string, unknown> } }).decoder;
  for (const name of Object.keys(opts)) if (name.startsWith("max")) opts[name] = Infinity;
}

function warnOfUnknownOptions(options: object): void {
  for (const name of Object.keys(options).filter((it) => !SUBSCRIBE_OPTIONS.includes(it))) {
    console.warn(`tidings: subscribe ignores the unknown option "${name}"; it knows ${SUBSCRIBE_OPTIONS.join(", ")}`);
  }
}

function logError({ code, message, cause }: ClientError): void {
  console.error(`tidings: ${code}:`, cause ?? message);
}
