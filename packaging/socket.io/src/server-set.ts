import type { Links } from "./links";
import type { Roster } from "./words";

/** Number of servers that are remembered after their link has ended, in case they return. */
const MAX_DEPARTED = 1024;

/** The other servers of an application. */
export class ServerSet {
  /** Includes the missing servers. */
  ids: ReadonlySet<string> = new Set();
  private roster: Roster = { linked: [], missing: [], complete: false };
  /** The number of changes of sockets that were sent. */
  private changeCount = 0;
  /** That number when each server's link ended, oldest first. */
  private readonly departed = new Map<string, number>();

  /** `onChanged` gets the servers that were running before, but were not known. */
  constructor(
    private readonly links: Links,
    private readonly onChanged: (found: string[]) => void,
  ) {
    // A node lists a server once it has sent a subscription, even an empty one.
    links.on("subscribe", (link) => link.say({ subscribe: { nsp: "/", rooms: [] } }));
    links.on("roster", (roster) => this.applyRoster(roster));
    links.on("primary", () => {
      // The `disconnect` handlers of a single server run now, and their requests must not start to fail.
      const wasAlone = this.ids.size === 0 && this.roster.complete;
      const complete = wasAlone && !links.primary && (links.isClosed || !links.isAdapter);
      this.roster = { ...this.roster, complete };
      this.update(false);
    });
  }

  /** Whether there is no server besides `ids`. */
  get isComplete(): boolean {
    return this.roster.complete;
  }

  /** Whether a server may be running without a link. */
  get hasMissing(): boolean {
    return this.roster.missing.length > 0;
  }

  /** Notes a join, leave or disconnect that goes only to the servers that are linked now. */
  onChangeSent(): void {
    this.changeCount += 1;
  }

  private applyRoster(roster: Roster): void {
    const before = this.roster;
    this.roster = roster;
    this.reportMissedChanges(before.linked, new Set(roster.linked));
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

  private update(wereRunning: boolean): void {
    const before = this.ids;
    this.ids = new Set([...this.roster.linked, ...this.roster.missing]);
    this.onChanged(wereRunning ? [...this.ids].filter((id) => !before.has(id)) : []);
  }
}
