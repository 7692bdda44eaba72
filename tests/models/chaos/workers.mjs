// Workers that report jobs with `@tidings/emitter`. Each batch mixes recoverable and live events,
// and the emitter sends those again that failed.
import { installed } from "../../clients/link/installed.mjs";
import { API_KEY } from "./machine.mjs";
import { log, now, sleep } from "./support.mjs";

export const WORKER_CHANNEL = "jobs";
const WORKER_COUNT = 24;
const JOB_INTERVAL_MS = 250;
const ROOMS_PER_JOB = 3;
const STEPS_PER_JOB = 3;

export class Workers {
  #jobCount = 0;

  constructor(clients, fleet) {
    this.clients = clients;
    this.fleet = fleet;
  }

  /** Emits at a node, which must stay up, during `action`. Waits until all events are accepted. */
  async emitDuring(machine, action) {
    const { Emitter } = await installed("emitter");
    const createEmitter = () =>
      new Emitter({ url: `http://${machine.address}:8081`, key: API_KEY })
        .on("trouble", () => {})
        .on("dropped", ({ event, reason }) => {
          // Only a node that needs no quorum may accept an event that it does not keep.
          if (!this.fleet.requiresQuorum && reason.includes("kept: false")) return;
          throw new Error(`an emitter dropped ${event}: ${reason}`);
        });
    const idle = Array.from({ length: WORKER_COUNT }, createEmitter);
    const jobs = [];
    const timer = setInterval(() => {
      const emitter = idle.pop();
      if (emitter) jobs.push(this.#reportJob(emitter, machine).then(() => idle.push(emitter)));
    }, JOB_INTERVAL_MS);
    await sleep(JOB_INTERVAL_MS);
    await action();
    clearInterval(timer);
    await Promise.all(jobs);
    log(`  emitters sent ${jobs.length} mixed batches to ${machine}`);
  }

  async #reportJob(emitter, machine) {
    const job = this.#jobCount++;
    const events = [];
    for (let step = 0; step < STEPS_PER_JOB; step += 1) {
      for (let room = 0; room < ROOMS_PER_JOB; room += 1) {
        const client = this.clients[(job * ROOMS_PER_JOB + room) % this.clients.length];
        const payload = `<Emitter/${client.name}/job ${job}/step ${step}>`;
        const event = { payload, connection: emitter, machine };
        events.push(event);
        client.subscriptions.get(WORKER_CHANNEL)?.emitted.push(event);
        client.record(`queued ${payload} for ${machine}`);
        emitter.to(`${WORKER_CHANNEL}:${client.name}`).emit(WORKER_CHANNEL, payload);
      }
      // A live broadcast waits for the emits before it, so each step times out at another moment.
      emitter.volatile.emit("progress");
    }
    await emitter.flush();
    events.forEach((event) => (event.acceptedAt = now()));
  }
}
