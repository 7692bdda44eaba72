// The application's hook for one seed. Each step sets its verdict.
import { serveJson } from "../../clients/lib/json-server.mjs";

export class Hook {
  /** The kind of call to refuse: "subscribe", "snapshot" or none. */
  refusing;
  callCount = 0;
  holdsNextSnapshot = false;
  /** Answers the held call. Set once that call has arrived. */
  release;

  async start(defer) {
    this.url = await serveJson(defer, async (_, body) => {
      return [200, { results: await Promise.all(JSON.parse(body).events.map((it) => this.#respond(it))) }];
    });
  }

  async #respond({ id, event, args }) {
    const [kind] = event.split(":");
    const isRefused = kind === this.refusing;
    this.callCount += 1;
    if (kind === "snapshot" && this.holdsNextSnapshot) {
      this.holdsNextSnapshot = false;
      await new Promise((resolve) => (this.release = resolve));
      this.release = undefined;
    }
    if (isRefused) return { id, refuse: { code: "forbidden" } };
    return { id, ...(kind === "snapshot" && { snapshot: args[0] }) };
  }
}
