import type { ServerOptions } from "socket.io-stock";

/** Where an option of Socket.IO takes effect. */
export type OptionHandler =
  /** Socket.IO's own code, which runs unchanged. */
  | "socket.io"
  /** This package, at the application's port. */
  | "package"
  /** The node, which gets the option over the link; see `node-options.ts`. */
  | "node"
  /** An Engine.IO server inside the process, for the clients that the node cannot serve. */
  | "in-process"
  /** Nowhere. Setting the option causes a warning. */
  | "unsupported";

/** Every option of Socket.IO. An option that a new version adds is a compile error here. */
export const OPTION_HANDLERS = {
  adapter: "socket.io",
  addTrailingSlash: "package",
  allowEIO3: "in-process",
  allowRequest: "package",
  allowUpgrades: "node",
  cleanupEmptyChildNamespaces: "socket.io",
  connectionStateRecovery: "package",
  connectTimeout: "node",
  cookie: "node",
  cors: "package",
  destroyUpgrade: "package",
  destroyUpgradeTimeout: "package",
  httpCompression: "node",
  httpRequestBodyTimeout: "node",
  initialPacket: "in-process",
  maxBufferedChunks: "unsupported",
  maxHttpBufferSize: "node",
  parser: "in-process",
  path: "package",
  perMessageDeflate: "node",
  pingInterval: "node",
  pingTimeout: "node",
  serveClient: "socket.io",
  transports: "node",
  upgradeTimeout: "node",
  wsEngine: "in-process",
} as const satisfies Record<keyof ServerOptions, OptionHandler>;

/** The names of the options with this handler. */
export type OptionName<Handler extends OptionHandler> = {
  [Name in keyof typeof OPTION_HANDLERS]: (typeof OPTION_HANDLERS)[Name] extends Handler ? Name : never;
}[keyof typeof OPTION_HANDLERS];

/** Why each unsupported option has no effect. */
export const UNSUPPORTED_REASONS: Record<OptionName<"unsupported">, string> = {
  maxBufferedChunks: "the node limits a message by its size, not by its number of chunks",
};
