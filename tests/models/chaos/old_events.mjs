// The events with which an old seed begins. Only a room's own limits, a counted eviction, a deletion or a reported
// loss may end one, and none returns after its deletion.
import { ARCHIVE, deleteUpTo, readRoom } from "../../clients/lib/archive.mjs";
import { until } from "../../clients/lib/check.mjs";
import { inParallel, log, POLL_INTERVAL_MS } from "./support.mjs";

const READ_TIMEOUT_MS = 10_000;

export class OldEvents {
  /** A room must have the events `required`, and none but `allowed`. They differ after a reported loss. */
  #rooms = ARCHIVE.map(({ room, retained }) => ({ room, required: retained, allowed: retained }));

  /** @param {import("./fleet.mjs").Fleet} fleet @param {import("./checks.mjs").Checks} checks */
  constructor(fleet, checks) {
    this.fleet = fleet;
    this.checks = checks;
  }

  /** Deletes the oldest event of a room, if it has any. @param {import("../../clients/lib/random.mjs").Random} random */
  async deleteOne(random) {
    const state = random.pick(this.#rooms);
    const [oldest] = state.required;
    if (oldest === undefined) return;
    log(`  event ${oldest} of ${state.room} is deleted`);
    await deleteUpTo(await this.fleet.route(), state.room, oldest);
    state.required = state.required.slice(1);
    state.allowed = state.allowed.filter((event) => event > oldest);
  }

  /**
   * Reads all rooms. All faults must be repaired.
   * @param {object} options
   * @param {boolean} options.mayLose Whether a loss is acceptable if it was reported since the last audit.
   * @param {boolean} [options.isLossKnown] Whether it needs no report: a restore is documented to discard the history.
   */
  async audit({ mayLose, isLossKnown = false }) {
    const served = await inParallel(this.#rooms, ({ room }) => this.#read(room));
    const reports = await inParallel(this.fleet.machines, (machine) => machine.takeLossReport());
    const missing = [];
    for (const [index, state] of this.#rooms.entries()) {
      const [{ room, required, allowed }, events] = [state, served[index]];
      if (String(events) !== String(allowed.filter((event) => events.includes(event)))) {
        this.checks.report(`${room} has the events [${events}], but only [${allowed}] were left`);
      }
      missing.push(...required.filter((event) => !events.includes(event)).map((event) => `${event} of ${room}`));
      state.required = events;
    }
    if (missing.length === 0) return;
    const loss = `${missing.length} old events are gone, such as ${missing[0]}`;
    if (!isLossKnown && !reports.includes(true)) this.checks.report(`${loss}, and no node has reported a loss`);
    else if (!mayLose) this.checks.report(`${loss}, although the history should have survived`);
    else log(`  ${loss}, after a reported loss`);
  }

  #read(room) {
    let failure;
    const tryRead = async () => readRoom(await this.fleet.route(), room).catch((error) => void (failure = error));
    return until(() => `${room} can be read: ${failure.message}`, tryRead, READ_TIMEOUT_MS, POLL_INTERVAL_MS);
  }
}
