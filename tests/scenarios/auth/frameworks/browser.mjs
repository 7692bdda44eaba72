import assert from "node:assert/strict";

export const ORIGIN = "https://app.example";

/** A cookie jar whose requests look as if they had passed a proxy that ends TLS. */
export class Browser {
  now = Date.now();
  #cookies = new Map();

  constructor(url) {
    this.url = url;
  }

  get cookies() {
    const current = [...this.#cookies].filter(([, { expires }]) => expires > this.now);
    return new Map(current.map(([name, { value }]) => [name, value]));
  }

  get headers() {
    const cookie = [...this.cookies].map((pair) => pair.join("=")).join("; ");
    return { cookie, origin: ORIGIN, "user-agent": "Test browser", "x-forwarded-for": "203.0.113.7", "x-forwarded-proto": "https" };
  }

  async get(path) {
    return JSON.parse(await this.request(path));
  }

  post(path, body = {}) {
    return this.request(path, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } });
  }

  async request(path, options = {}) {
    const response = await fetch(this.url + path, { ...options, headers: { ...this.headers, ...options.headers }, redirect: "manual" });
    const content = await response.text();
    assert.ok(response.status < 400, `${path}: ${response.status} ${content}`);
    for (const line of response.headers.getSetCookie()) {
      const [, name, value] = line.match(/^([^=]+)=([^;]*)/);
      this.#cookies.set(name, { value, expires: this.#expiryOf(line) });
    }
    return content;
  }

  #expiryOf(line) {
    const maxAge = line.match(/; max-age=([^;]+)/i);
    if (maxAge) return this.now + maxAge[1] * 1000;
    const expires = line.match(/; expires=([^;]+)/i);
    return expires ? Date.parse(expires[1]) : Infinity;
  }
}
