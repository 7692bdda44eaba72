// What must hold, judged only by what clients, backends and operators can see:
//
// 1. A client receives every accepted event, once and in order, or gets `recovered: false`.
// 2. Service is steady within 30 s whenever a majority of the nodes is well.
// 3. A node's health is not `ok` while its service is not steady.
// 4. The cluster converges after each operation, and an ordinary failover raises no alert about that.
// 5. A failover ends on slow disks too.
//
// `shared_room.mjs` checks removals, `calls.mjs` that a successful call has taken effect,
// `outages.mjs` what a node does without a quorum, and `old_events.mjs` that age ends no event.
import { until } from "../../clients/lib/check.mjs";
import { CONVERGENCE_REASONS, findDivergences } from "./convergence.mjs";
import { PUBLISHER_CHANNEL, STEADY_CONNECTIONS } from "./publisher.mjs";
import { inParallel, log, now, POLL_INTERVAL_MS, sleep } from "./support.mjs";
import { WORKER_CHANNEL } from "./workers.mjs";

const STEADY_TIMEOUT_MS = 30_000;
/** Time without any disturbance that counts as steady service. */
const STEADY_WINDOW_MS = 4000;
/** Time that an event has to arrive in steady service. */
const DELIVERY_MS = 1000;
const REPLICATION_TIMEOUT_MS = 60_000;
/** Below the 100 s after which an emitter gives up. */
const SLOW_FAILOVER_TIMEOUT_MS = 80_000;
const AUDIT_TIMEOUT_MS = 10_000;
/** Of four periods of poor service, health has two to notice, and must report it in the third. */
const HEALTH_PERIOD_MS = 2500;
/** Share of a node's recoverable emits that must fail for its service to count as poor. */
const POOR_SHARE = 0.2;
const SLOT_COUNT = 256;

const listProblems = (problems) => problems.filter(Boolean).slice(0, 5).join("; ");

export class Checks {
  #violations = new Set();
  #replicatedAt = 0;
  /** The events that may be lost silently. */
  #excused = new Set();

  constructor(fleet, backend, publisher) {
    this.fleet = fleet;
    this.backend = backend;
    this.publisher = publisher;
  }

  /** Notes a violation but lets the operation go on, so that one fault does not hide another. */
  report(violation) {
    if (!this.#violations.has(violation)) log(`FAILED: ${violation}`);
    this.#violations.add(violation);
  }

  expectNoViolation() {
    if (this.#violations.size > 0) throw new Error(listProblems([...this.#violations]));
  }

  /**
   * Notes that a node has lost its power or its data. The documented case of silent loss is an
   * event with `kept: false` for which that happens before a majority has learned of it.
   */
  excuseUnconfirmedEvents() {
    const unconfirmed = this.backend.requests.filter(
      ({ kept, answeredAt }) => kept === false && answeredAt > this.#replicatedAt,
    );
    unconfirmed.forEach(({ event }) => this.#excused.add(event));
    // The publisher is not told `kept`, so the same node's answers to the backend stand in for it.
    const machines = new Set(unconfirmed.map(({ machine }) => machine));
    for (const event of this.publisher.events) {
      if (machines.has(event.machine) && event.sentAt > this.#replicatedAt) this.#excused.add(event);
    }
  }

  /** Check 1. No client may be away, and all faults must be repaired. */
  async expectNoSilentLoss() {
    await expectNoProblem("all clients return", STEADY_TIMEOUT_MS, () =>
      listProblems(this.backend.clients.map((client) => !client.isSubscribed && client.name)),
    );
    const startedAt = now();
    const isOwed = (event) => {
      const last = event.requests.at(-1);
      const isAccepted = last?.code === 202 && last.answeredAt < startedAt;
      return isAccepted && event.isRecoverable && !this.#excused.has(event);
    };
    const isPublished = (event) => event.acceptedAt < startedAt && !this.#excused.has(event);
    const audit = ([channel, { emitted, received }]) =>
      [PUBLISHER_CHANNEL, WORKER_CHANNEL].includes(channel)
        ? comparePublishedEvents(emitted.filter(isPublished), received)
        : compareEvents(emitted.filter(isOwed), received);
    await expectNoProblem("no silent loss", AUDIT_TIMEOUT_MS, () =>
      listProblems(this.backend.clients.flatMap((client) => [...client.subscriptions].map(audit))),
    );
  }

  /** Check 2. `mayNotKeep` allows `kept: false`, for when an absent node may have the only copy. */
  async expectSteady({ mayNotKeep = false } = {}) {
    await sleep(STEADY_WINDOW_MS);
    const startedAt = now();
    await expectNoProblem("service is steady", STEADY_TIMEOUT_MS, () =>
      this.#findDisturbance(now() - STEADY_WINDOW_MS, mayNotKeep),
    );
    log(`  steady after ${((now() - startedAt) / 1000).toFixed(1)} s`);
  }

  #findDisturbance(since, mayNotKeep) {
    const clients = this.backend.clients.filter((it) => !it.isAway && !it.machine?.isCutOff);
    const requests = this.backend.requests.filter(
      ({ machine, sentAt, answeredAt = Infinity }) =>
        !machine.isCutOff && answeredAt > since && sentAt < now() - DELIVERY_MS,
    );
    if (requests.length === 0) return "no node takes emits";
    const judgeClient = ({ name, machine, isSubscribed, disconnects }) => {
      if (!isSubscribed) return `${name} is not subscribed at ${machine}`;
      return disconnects.at(-1)?.at > since && `${name} was disconnected`;
    };
    const judgeDelivery = ({ client, channel, payload, machine, sentAt }) => {
      const isDue = clients.includes(client) && client.connectedAt < sentAt;
      const hasArrived = client.subscriptions.get(channel)?.received.includes(payload);
      return isDue && !hasArrived && `${payload} did not get from ${machine} to ${client.machine}`;
    };
    const judgeRequest = ({ event, machine, sentAt, code, kept }) => {
      if (code !== 202) return `${machine} answered ${event.payload} with ${code ?? "nothing"}`;
      if (kept === false && !mayNotKeep) return `${machine} did not keep ${event.payload}`;
      return judgeDelivery({ ...event, machine, sentAt });
    };
    const published = this.publisher.events.filter(
      ({ machine, sentAt }) => !machine.isCutOff && sentAt > since && sentAt < now() - DELIVERY_MS,
    );
    const judgePublished = (it) =>
      it.acceptedAt ? judgeDelivery(it) : `${it.machine} did not accept ${it.payload}`;
    const judgeConnection = (kind) =>
      !published.some((it) => it.connection instanceof kind) && `no ${kind.name} emits`;
    return listProblems([
      ...clients.map(judgeClient),
      ...requests.map(judgeRequest),
      ...published.map(judgePublished),
      ...STEADY_CONNECTIONS.map(judgeConnection),
    ]);
  }

  /** Check 3, for the last few seconds. Returns the violation, if any. */
  findFalseHealth() {
    const periods = [4, 3, 2, 1].map((count) => now() - count * HEALTH_PERIOD_MS);
    for (const machine of this.fleet.machines) {
      const probes = machine.probes.filter(({ at }) => at > periods[2] && at < periods[3]);
      if (probes.length < 3 || probes.some(({ status }) => status !== "ok")) continue;
      const symptoms = periods.map((start) => this.#findPoorService(machine, start));
      if (symptoms.every(Boolean)) {
        return `the health of ${machine} is ok although ${symptoms.join(", then ")}`;
      }
    }
  }

  #findPoorService(machine, start) {
    const isInPeriod = (at) => at >= start && at < start + HEALTH_PERIOD_MS;
    // A request without an HTTP status may not have reached the node.
    const answered = this.backend.requests
      .filter((it) => it.machine === machine && isInPeriod(it.answeredAt))
      .filter(({ event, code }) => event.isRecoverable && Number.isInteger(code));
    const failed = answered.filter(({ kept }) => !kept).length;
    if (failed > answered.length * POOR_SHARE) {
      return `${failed} of ${answered.length} emits were refused or not kept`;
    }
    const dropped = this.backend.clients
      .flatMap((client) => client.disconnects)
      .filter((it) => it.machine === machine && isInPeriod(it.at)).length;
    return dropped > 0 && `${dropped} clients were disconnected`;
  }

  /** Check 4. Each pair of nodes must have exchanged gossip after the time `since`. */
  async expectConverged(since) {
    if (!this.fleet.isClustered) return;
    await expectNoProblem("the cluster converges", STEADY_TIMEOUT_MS, async () =>
      listProblems(await findDivergences(this.fleet.machines, since)),
    );
  }

  /** Check 4, for an operation that began at `since`. */
  expectNoConvergenceAlert(since) {
    for (const machine of this.fleet.machines) {
      const reasons = machine.probes.filter(({ at }) => at > since).flatMap((it) => it.reasons);
      const reason = reasons.find((it) => CONVERGENCE_REASONS.includes(it));
      if (reason) throw new Error(`${machine} reported ${reason}`);
    }
  }

  /** Check 5, right after a crash: an event is kept again for each client. */
  async expectFailoverToEnd() {
    const startedAt = now();
    await expectNoProblem("the failover ends", SLOW_FAILOVER_TIMEOUT_MS, () => {
      const { clients, requests } = this.backend;
      const kept = requests.filter((it) => it.kept && it.sentAt > startedAt);
      const waiting = clients.length - new Set(kept.map(({ event }) => event.client)).size;
      return waiting > 0 && `no emit was kept for ${waiting} of ${clients.length} clients`;
    });
    log(`  the failover ends after ${((now() - startedAt) / 1000).toFixed(1)} s`);
  }

  /** Waits until the cluster tolerates another failure, as a careful operator does. */
  async waitUntilReplicated() {
    const { machines, isClustered } = this.fleet;
    if (!isClustered) return;
    await expectNoProblem("the history is replicated", REPLICATION_TIMEOUT_MS, async () => {
      let ownedSlots = 0;
      const problems = await inParallel(machines, async (machine) => {
        const { code, body } = await machine.request("/api/v1/cluster/slots");
        if (code !== 200) return `${machine} answers ${code}`;
        const { counted, figures } = body;
        ownedSlots += figures.ownedSlots;
        if (counted.length !== machines.length || !counted.every((voter) => voter.ready)) {
          return `${machine} has the roster ${JSON.stringify(counted)}`;
        }
        const isBusy = figures.underCopiedSlots || figures.openingSlots || figures.unconfirmedRooms;
        return (isBusy || !figures.ownedSlots) && `${machine} has ${JSON.stringify(figures)}`;
      });
      return listProblems([...problems, ownedSlots !== SLOT_COUNT && `${ownedSlots} owned slots`]);
    });
    this.#replicatedAt = now();
  }
}

/** Waits until `findProblem` returns nothing. A timeout reports the last problem. */
function expectNoProblem(what, timeoutMs, findProblem) {
  let problem;
  const hasNoProblem = async () => !(problem = await findProblem());
  return until(() => `${what}: ${problem}`, hasNoProblem, timeoutMs, POLL_INTERVAL_MS);
}

/**
 * Like `compareEvents`, for the publisher's and the workers' events. They are ordered per connection.
 * A crash of the accepting node may lose the publisher's last ones, which therefore have a `boot`.
 */
function comparePublishedEvents(owed, received) {
  const positions = new Map(received.map((payload, index) => [payload, index]));
  const repeated = received.find((payload, index) => positions.get(payload) !== index);
  if (repeated) return `${repeated} is repeated`;
  const nextPositions = new Map();
  for (const { payload, connection, machine, boot } of owed.toReversed()) {
    const [position, next] = [positions.get(payload), nextPositions.get(connection)];
    const mayBeLost = boot?.hasCrashed && next === undefined;
    if (position === undefined && !mayBeLost) return `${payload} from ${machine} is missing`;
    if (position > next) return `${payload} from ${machine} is out of order`;
    nextPositions.set(connection, position);
  }
}

/** Describes how the payloads that a subscription received differ from the events it is owed. */
function compareEvents(owed, received) {
  const missing = owed.filter(({ payload }) => !received.includes(payload));
  if (missing.length > 0) {
    const [{ payload, requests }] = missing;
    return `${missing.length} missing from ${payload} (kept: ${requests.at(-1).kept})`;
  }
  // A request that timed out may still take effect later, where its id is unknown.
  const expected = owed.filter(({ requests }) => requests.length === 1).map((it) => it.payload);
  const actual = received.filter((payload) => expected.includes(payload));
  const misplaced = actual.find((payload, index) => payload !== expected[index]);
  return misplaced && `${misplaced} is repeated or out of order`;
}
