/** An Engine.IO server that the application created itself, and gave to `io.bind()` or got from `io.attachApp()`. */
import type { EventEmitter } from "node:events";
import type { ServerResponse } from "node:http";
import type { Socket as EngineIoSocket } from "engine.io";
import { admit, type Middleware, type Refusal, type Rules } from "./admission";
import type { Engine } from "./engine";
import type { Feature } from "./in-process";
import type { AllowRequest } from "./internals";
import type { ClientRequest } from "./request";

/** Events of the package's engine that the application expects on `io.engine`, which is now the bound one. */
const FORWARDED_EVENTS = ["linked", "link_error", "connection_error", "initial_headers", "headers"] as const;

/** The parts of Engine.IO's server that are used here. `io.bind()` itself needs only the events. */
export interface ForeignEngine extends EventEmitter {
  opts?: Rules & { cors?: unknown };
  middlewares?: Middleware[];
  close?(): unknown;
}

export class BoundEngine {
  /** The application's own `allowRequest`. */
  private readonly allowRequest: AllowRequest | undefined;
  /** The `allowRequest` that replaces it. */
  private readonly guard: AllowRequest;

  /** `accept` hands a client of `foreign` to Socket.IO. */
  constructor(
    private readonly engine: Engine,
    readonly foreign: ForeignEngine,
    private readonly feature: Feature,
    accept: (socket: EngineIoSocket) => void,
  ) {
    this.allowRequest = foreign.opts?.allowRequest;
    this.guard = (request, answer) => {
      const decide = (): void => {
        if (!engine.inProcess.permits(feature)) answer(null, false);
        else if (this.allowRequest) this.allowRequest.call(foreign.opts, request, answer);
        else answer(null, true);
      };
      if (engine.inProcess.isDecided) decide();
      else engine.whenLinked(decide);
    };
    if (foreign.opts) foreign.opts.allowRequest = this.guard;
    // WebTransport clients do not pass `allowRequest`.
    foreign.on("connection", (socket: EngineIoSocket) => (this.check() ? accept(socket) : socket.close(true)));
    engine.on("linked", () => this.check());
    this.check();
  }

  /** Emits an event of the package's engine on the bound one, if it belongs there. Returns whether it had listeners. */
  forward(event: string | symbol, args: unknown[]): boolean {
    return FORWARDED_EVENTS.some((name) => name === event) && this.foreign.emit(event, ...args);
  }

  /** Applies the bound engine's checks to a client that connects directly to a node. */
  admit(request: ClientRequest, response: ServerResponse, done: (refusal?: Refusal) => void): void {
    const { opts, middlewares = [] } = this.foreign;
    const allowRequest = opts?.allowRequest === this.guard ? this.allowRequest : opts?.allowRequest;
    // The first middleware is that of the `cors` option. At its own port, the node answers for other origins.
    const own = opts?.cors ? middlewares.slice(1) : middlewares;
    admit(own, { allowRequest, transports: opts?.transports }, request, () => response, done);
  }

  private check(): boolean {
    return this.engine.inProcess.permits(this.feature);
  }
}
