// Runs one seed in its own namespace, up to the first step that differs from the model.
import { checkNothingOpened, findMissingWarnings, settingsAfterReload } from "./checks.mjs";
import { SocketClient, StreamClient } from "./clients.mjs";
import { Generator } from "./generate.mjs";
import { Hook } from "./hook.mjs";
import * as steps from "./steps.mjs";
import { Traffic } from "./traffic.mjs";

const STEPS_PER_PHASE = 16;
/** Number of requests per channel with which the settings after a reload are judged. */
const RELOAD_SAMPLES = 4;

export class Scenario {
  hook = new Hook();
  trace = [];
  failures = [];
  /** Name of the running step, for failure messages. */
  activity = "connect";
  #hasDiverged = false;

  constructor(seed) {
    this.seed = seed;
    this.generator = new Generator(seed);
    this.namespace = `/${this.generator.prefix}`;
    this.running = this.before = this.generator.drawSettings();
    this.edited = this.generator.drawEditedSettings(this.before);
  }

  runBeforeReload(node, checkOutput) {
    this.failures.push(...findMissingWarnings(this.before, checkOutput));
    const definitions = this.generator.drawClients();
    this.trace.push(...definitions.map((it) => JSON.stringify(it)));
    this.node = node;
    this.clients = definitions.map((it) => new (it.kind === "stream" ? StreamClient : SocketClient)(it, node, this.namespace));
    this.traffic = new Traffic(this);
    return this.#runPhase(async () => {
      for (const client of this.clients) {
        await client.logIn();
        if (client.kind !== "stream") await steps.reconnect(this, client, {});
      }
    });
  }

  runAfterReload(output) {
    return this.#runPhase(() => {
      this.activity = "reload";
      this.running = settingsAfterReload(this.before, this.edited, output);
      this.trace.push(`reload ${JSON.stringify(this.running)}`);
      const drawRequests = (channel) => Array.from({ length: RELOAD_SAMPLES }, () => this.generator.drawRequest(channel));
      const requests = this.running.channels.flatMap(drawRequests);
      for (const { login } of this.clients) checkNothingOpened(this, login, requests);
    });
  }

  async #runPhase(prepare) {
    if (this.#hasDiverged) return;
    try {
      await prepare();
      await this.traffic.probe();
      for (let count = 0; count < STEPS_PER_PHASE; count++) await this.#runStep();
    } catch (error) {
      this.#hasDiverged = true;
      this.failures.push(`${this.activity}: ${error.message}`);
    }
  }

  async #runStep() {
    const client = this.generator.random.pick(this.clients);
    const step = this.generator.drawStep(this.running, client, this.traffic.rooms);
    this.trace.push(`${client.name} ${JSON.stringify(step)}`);
    this.activity = step.type;
    this.hook.refusing = step.refusing;
    await steps[step.type](this, client, step);
    await this.traffic.probe();
  }
}
