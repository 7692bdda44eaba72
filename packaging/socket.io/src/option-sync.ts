import type { ServerOptions } from "socket.io-stock";
import type { Link } from "./link";
import type { Links } from "./links";
import { describeCappedOptions, type NodeOptions, translateOptions } from "./node-options";
import { busyTimeout } from "./options";

/** Engine.IO's default, which is also the nodes'. */
const DEFAULT_PING_INTERVAL_MS = 25_000;

/** Longest delay that Node.js's timers support. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/** Keeps the nodes informed of a server's options, and warns once about each that will not hold. */
export class OptionSync {
  private options: NodeOptions = {};
  private readonly warned = new Set<string>();

  constructor(private readonly links: Links) {
    links.on("up", (link) => this.warnOfCaps(link));
  }

  /** The interval at which the server's clients are pinged, in milliseconds. */
  get pingInterval(): number {
    return Math.min(this.options.ping_interval ?? DEFAULT_PING_INTERVAL_MS, MAX_TIMER_MS);
  }

  /** Applies `given` to the clients that connect from now on. */
  update(given: Partial<ServerOptions>): void {
    const { options, warnings } = translateOptions(given);
    this.options = options;
    this.links.configure(options, busyTimeout(given));
    this.warn(warnings);
    for (const link of this.links.linked) this.warnOfCaps(link);
  }

  private warnOfCaps({ node }: Link): void {
    if (node) this.warn(describeCappedOptions(this.options, node.limits));
  }

  private warn(warnings: string[]): void {
    for (const warning of warnings) {
      if (!this.warned.has(warning)) process.emitWarning(warning, { code: "TIDINGS_OPTION" });
      this.warned.add(warning);
    }
  }
}
