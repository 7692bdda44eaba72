// Combines a socket, its login and its subscriptions, and tracks their status.
import { io, type Socket } from "socket.io-client";
import { reportHandshakeErrors } from "./handshake-errors.js";
import { Listener } from "./listener.js";
import { Login } from "./login.js";
import { Subscriptions } from "./subscriptions.js";
import type { ClientError, ConnectOptions, Status, SubscribeOptions, Unsubscribe } from "./types.js";

const SUBSCRIBE_OPTIONS = ["after", "last", "all", "onEvent", "onReset", "onSubscribed", "onStatus", "onError"];

export interface Client {
  /** The Socket.IO socket, for sending events and for those that belong to no subscription. */
  readonly socket: Socket;
  readonly status: Status;
  /** Subscribes to a channel until the returned function is called. */
  subscribe<Events = unknown, Snapshot = unknown>(channel: string, params?: object, options?: SubscribeOptions<Events, Snapshot>): Unsubscribe;
  /** Updates the login now, with a new token from `getToken` or by its cookie. Resolves when that is done; failures go to `onError`. */
  refresh(): Promise<void>;
  /** Reports each change of `status` until the returned function is called. */
  onStatus(observer: (status: Status) => void): () => void;
  /** Ends the connection and all subscriptions for good. */
  close(): void;
}

/** Connects to a node. A path in `url` names the namespace. */
export function connect(url: string, options: ConnectOptions = {}): Client {
  const { onError = logError } = options;
  const socket = io(url, { ...options, forceNew: true, retries: 0, autoConnect: false });
  if (!options.parser) liftParserLimits(socket);
  const observers = new Set<(status: Status) => void>();
  let status: Status = "connecting";

  function setStatus(next: Status): void {
    if (status === next || status === "closed") return;
    status = next;
    for (const observer of [...observers]) observer(next);
  }

  function handleLogout(): void {
    if (status !== "logged out") subscriptions.reset();
    setStatus("logged out");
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
  reportHandshakeErrors(socket, onError);
  // The first attempt had to wait for `Login`, which loads the token ahead of it.
  if (options.autoConnect !== false) enableAutoConnect(socket);

  return {
    socket,
    get status(): Status {
      return status;
    },
    subscribe(channel: string, params?: object, handlers: object = {}): Unsubscribe {
      if (status === "closed") throw new Error("the client is closed");
      warnOfUnknownOptions(handlers);
      const listener = new Listener(handlers, onError);
      const unsubscribe = subscriptions.add(channel, params ?? {}, handlers, listener);
      return Object.defineProperty(unsubscribe, "status", { get: () => listener.status }) as Unsubscribe;
    },
    async refresh(): Promise<void> {
      if (status === "logged out" && !socket.active) socket.connect();
      else await login.refresh();
    },
    onStatus(observer: (status: Status) => void): () => void {
      observers.add(observer);
      return () => void observers.delete(observer);
    },
    close(): void {
      subscriptions.close();
      login.cancel();
      setStatus("closed");
      socket.disconnect();
    },
  };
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
