import type { Links } from "./links";
import { RollCall } from "./roll-call";
import type { Roster } from "./words";

/** How long a stopping node may still report servers as lost that have a link to another node. */
const LOST_REPORT_DELAY_MS = 1000;

/** Number of servers that are remembered after their link has ended, in case they return. */
const MAX_DEPARTED = 1024;

export interface ServerSetListener {
  /** Asks the other servers for a heartbeat. */
  announce(): void;
  /** `found` are servers that were running before, but were not known. */
  onChanged(found: string[]): void;
}

/** The other servers of an application. */
export class ServerSet {
  /** Includes the missing servers. */
  ids: ReadonlySet<string> = new Set();
  readonly rollCall: RollCall;
  private roster: Roster = { linked: [], missing: [], complete: false, legacy: false };
  /** Servers that have announced themselves but are not in the roster, because they or their nodes are too old. */
  private readonly announced = new Set<string>();
  /** The number of changes of sockets that were sent. */
  private changeCount = 0;
  /** That number when each server's link ended, oldest first. */
  private readonly departed = new Map<string, number>();

  constructor(
    private readonly links: Links,
    private readonly listener: ServerSetListener,
  ) {
    this.rollCall = new RollCall(links);
    links.on("roster", (roster) => this.applyRoster(roster));
    links.on("primary", () => {
      // The `disconnect` handlers of a single server run now, and their requests must not start to fail.
      const wasAlone = this.ids.size === 0 && (this.roster.complete || this.roster.legacy);
      const complete = wasAlone && !links.primary && (links.isClosed || !links.isAdapter);
      const legacy = links.hasLegacyNode;
      this.roster = { ...this.roster, ...(legacy && { linked: [], missing: [] }), complete, legacy };
      this.announced.clear();
      this.discover();
      this.update(false);
    });
    links.on("up", (link) => links.hasLegacyNode && link !== links.primary && this.discover());
    links.on("down", () => {
      if (!links.hasLegacyNode) return;
      // A roll call on the lost link never ends.
      this.discover();
      setTimeout(() => this.discover(), LOST_REPORT_DELAY_MS).unref();
    });
    links.on("word", (_link, { lost }) => lost && this.announced.delete(lost.id) && this.update(false));
  }

  /** Whether there is no server besides `ids`. */
  get isComplete(): boolean {
    return this.links.hasLegacyNode ? !this.rollCall.isRunning : this.roster.complete;
  }

  /** Whether a server may be running without a link. */
  get hasMissing(): boolean {
    return this.roster.missing.length > 0;
  }

  /** Notes a join, leave or disconnect that goes only to the servers that are linked now. */
  onChangeSent(): void {
    this.changeCount += 1;
  }

  /** Adds the sender of a message. One that responds to an announcement also gets the requests that followed it. */
  addAnnounced(id: string, isResponse: boolean): void {
    if (this.ids.has(id)) return;
    this.announced.add(id);
    this.update(isResponse && !this.isComplete);
  }

  /** Checks the servers that have not responded. Nobody reports an unlisted one that has failed with its node. */
  recheck(ids: Iterable<string>): void {
    const unlisted = [...ids].filter((id) => this.announced.delete(id));
    if (unlisted.length === 0 && !this.links.hasLegacyNode) return;
    this.discover();
    this.update(false);
  }

  private applyRoster(roster: Roster): void {
    const before = this.roster;
    this.roster = roster;
    for (const id of roster.linked) this.announced.delete(id);
    this.reportMissedChanges(before.linked, new Set(roster.linked));
    if (roster.legacy && !before.legacy) this.discover();
    this.update(!before.complete);
    if (roster.missing.some((id) => !before.missing.includes(id))) {
      this.links.reportLoss(`other servers have lost their node, and miss what is sent meanwhile: ${roster.missing.join(", ")}`);
    }
  }

  /** A server whose link has broken looks like one that has exited, until it returns. */
  private reportMissedChanges(before: string[], linked: ReadonlySet<string>): void {
    for (const id of before) if (!linked.has(id)) this.departed.set(id, this.changeCount);
    for (const [id, changeCount] of this.departed) {
      if (!linked.has(id) && this.departed.size <= MAX_DEPARTED) continue;
      this.departed.delete(id);
      if (linked.has(id) && changeCount < this.changeCount) {
        this.links.reportLoss(`the server ${id} was without a link, and has missed a socketsJoin, socketsLeave or disconnectSockets`);
      }
    }
  }

  private discover(): void {
    if (!this.links.primary) return;
    this.listener.announce();
    if (this.links.hasLegacyNode) this.rollCall.start((id) => this.addAnnounced(id, true), () => this.update(false));
  }

  private update(wereRunning: boolean): void {
    const before = this.ids;
    this.ids = new Set([...this.roster.linked, ...this.roster.missing, ...this.announced]);
    this.listener.onChanged(wereRunning ? [...this.ids].filter((id) => !before.has(id)) : []);
  }
}
