// A hook that holds each snapshot until its program goes on, and then refuses it. It has its own
// URL, so that its requests hold no events of `Hooks`.
import { serveJson } from "../../clients/lib/json-server.mjs";

export class RefusingHook {
  /** By socket id. */
  #snapshots = new Map();

  async start(defer) {
    this.url = await serveJson(defer, async (_, body) => {
      const results = JSON.parse(body).events.map((it) => this.#answer(it));
      return [200, { results: await Promise.all(results) }];
    });
    return this;
  }

  /** Resolves when the hook has the socket's next snapshot. */
  expectSnapshot(socket) {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    return new Promise((onReached) => this.#snapshots.set(socket, { onReached, release, released }));
  }

  refuse(socket) {
    this.#snapshots.get(socket).release();
  }

  async #answer({ id, socket }) {
    const { onReached, released } = this.#snapshots.get(socket);
    onReached();
    await released;
    return { id, refuse: { code: "forbidden", message: "refused by the test" } };
  }
}
