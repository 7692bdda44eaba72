// The application's hook: it approves subscriptions, slowly on demand, and returns actions.
import { sleep } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";

/** A duration and not a gate, because one request can hold the events of several programs. */
const SLOW_HOOK_MS = 300;

export class Hooks {
  /** By socket id. */
  #subscriptions = new Map();

  async start(defer) {
    this.url = await serveJson(defer, async (_, body) => {
      const results = JSON.parse(body).events.map(async (it) => ({ id: it.id, ...(await this.#answer(it)) }));
      return [200, { results: await Promise.all(results) }];
    });
    return this;
  }

  /** Resolves when the socket's next subscription reaches `slowHook`, or else the first hook. */
  expectSubscription(socket, slowHook) {
    return new Promise((onReached) => this.#subscriptions.set(socket, { slowHook, onReached }));
  }

  async #answer({ event, socket, args }) {
    if (event === "perform") return { ack: [{ ok: true }], do: args[0] };
    const [hook] = event.split(":");
    // A stream subscribes before its id is known.
    const { slowHook, onReached } = this.#subscriptions.get(socket) ?? {};
    if (hook === (slowHook ?? "subscribe")) onReached?.();
    if (hook === slowHook) await sleep(SLOW_HOOK_MS);
    return hook === "snapshot" ? { snapshot: [] } : {};
  }
}
