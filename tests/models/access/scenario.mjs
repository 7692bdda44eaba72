// Runs one seed in its own namespace, up to the first step that differs from the model.
import { checkNothingOpened, findAcceptedLeaks, settingsAfterReload } from "./checks.mjs";
import { SocketClient, StreamClient } from "./clients.mjs";
import { Generator } from "./generate.mjs";
import { Hook } from "./hook.mjs";
import * as steps from "./steps.mjs";
import { Traffic } from "./traffic.mjs";

const STEPS_PER_PHASE = 16;
/** Number of requests per channel with which the settings after a reload are judged. */
const RELOAD_SAMPLES = 4;
const MAX_DRAWS = 200;

export class Scenario {
  hook = new Hook();
  trace = [];
  failures = [];
  /** Arguments of the commands to run while the node is stopped. */
  offlineCommands = [];
  /** Name of the running step, for failure messages. */
  activity = "connect";
  #hasDiverged = false;
  #revokedClients = [];

  constructor(seed) {
    this.seed = seed;
    this.generator = new Generator(seed);
    this.namespace = `/${this.generator.prefix}`;
  }

  /** Draws settings until `isAccepted` says that the node would run them. */
  async drawSettings(isAccepted) {
    const drawAccepted = async (draw) => {
      for (let count = 0; count < MAX_DRAWS; count++) {
        const settings = draw();
        if (!(await isAccepted(settings))) continue;
        this.failures.push(...findAcceptedLeaks(settings));
        return settings;
      }
      throw new Error(`lock-out: all settings of seed ${this.seed} were refused`);
    };
    this.running = this.before = await drawAccepted(() => this.generator.drawSettings());
    this.edited = await drawAccepted(() => this.generator.drawEditedSettings(this.before));
  }

  runAfterStart(node, server) {
    const definitions = this.generator.drawClients();
    this.trace.push(...definitions.map((it) => JSON.stringify(it)));
    this.node = node;
    this.server = server;
    this.clients = definitions.map((it) => new (it.kind === "stream" ? StreamClient : SocketClient)(it, node, this.namespace));
    this.traffic = new Traffic(this);
    return this.#runPhase(async () => {
      for (const client of this.clients) {
        await client.logIn();
        if (client.kind !== "stream") await steps.reconnect(this, client, {});
      }
    });
  }

  /** Takes all clients offline, and draws the sessions to revoke. */
  prepareForStop() {
    return this.#recordFailure(async () => {
      this.activity = "restart";
      for (const client of this.clients) if (client.isOnline) await steps.drop(this, client);
      this.#revokedClients = this.clients.filter((it) => it.session && this.generator.random.chance(0.25));
      this.offlineCommands = this.#revokedClients.map((it) => ["session", "revoke", "--", it.session.sessionID]);
      this.trace.push(`restart, with logouts of [${this.#revokedClients.map((it) => it.name)}]`);
    });
  }

  runAfterRestart() {
    return this.#recordFailure(async () => {
      for (const client of this.#revokedClients) await steps.replaceEndedLogin(this, client);
      // Replaces the last values, which a restart loses.
      await this.traffic.probe();
      for (const client of this.clients) if (client.kind !== "stream") await steps.reconnect(this, client, {});
      await this.traffic.probe();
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
      for (const { isOnline, memberships, login } of this.clients) if (isOnline) memberships.reload(this.running, login);
    });
  }

  #runPhase(prepare) {
    return this.#recordFailure(async () => {
      await prepare();
      await this.traffic.probe();
      for (let count = 0; count < STEPS_PER_PHASE; count++) await this.#runStep();
    });
  }

  async #recordFailure(action) {
    if (this.#hasDiverged) return;
    try {
      await action();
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
