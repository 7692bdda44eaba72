import { setTimeout as sleep } from "node:timers/promises";

const REQUEST_TIMEOUT_MS = 5000;
const RETRY_DELAY_MS = 100;

/** Picks a random node for each connection and each request. */
export class Balancer {
  constructor(nodes) {
    this.replace(nodes);
  }

  /** Sets the nodes, each as "URL,API". */
  replace(nodes) {
    this.nodes = nodes.map((pair) => pair.split(","));
  }

  pick() {
    const [url, api] = this.nodes[Math.floor(Math.random() * this.nodes.length)];
    return { url, api };
  }

  /** Calls the API, and retries after a 503 or a lost connection, as a backend does. */
  async request(path, body) {
    for (let attempts = 1; ; attempts += 1) {
      const response = await this.attempt(path, body).catch(() => undefined);
      if (response?.status < 300) return { ...response.json, attempts };
      if (response && response.status !== 503) {
        throw new Error(`${path}: ${response.status} ${JSON.stringify(response.json)}`);
      }
      await sleep(RETRY_DELAY_MS);
    }
  }

  async attempt(path, body) {
    const response = await fetch(`${this.pick().api}/api/v1${path}`, {
      method: body ? "POST" : "GET",
      headers: {
        authorization: `Bearer ${process.env.TIDINGS_API_KEY}`,
        "content-type": "application/json",
      },
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    return { status: response.status, json: await response.json() };
  }
}
