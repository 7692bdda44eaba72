// PURE: tracks what a phone shows, and judges its reports and its traffic.
import { MAX_ENTRIES } from "./generate.mjs";

const MAX_DOWNLOAD_RATIO = 3;

export class Model {
  failures = new Set();
  emittedCount = 0;
  isSubscribed = false;
  /** Numbers of all events that have arrived, even if a reset has discarded them. */
  received = new Set();
  /** Number of the event that must come next. */
  #next = 0;
  #isAfterReset = false;
  /** Whether the phone has connected since the last fault. */
  #mustStayConnected = false;
  #isOffline = false;
  #plan;

  constructor(plan) {
    this.#plan = plan;
  }

  get isCurrent() {
    return this.#next === this.emittedCount;
  }

  get usefulBytes() {
    return this.received.size * this.#plan.eventBytes;
  }

  handleFault() {
    this.#mustStayConnected = false;
  }

  handleReport({ type, ...fields }) {
    if (type === "event") this.#handleEvent(fields.number);
    if (type === "reset") [this.#next, this.#isAfterReset] = [0, true];
    if (type === "subscribed") this.isSubscribed = true;
    if (type === "connect") this.#mustStayConnected = true;
    if (type === "offline") this.handleFault();
    if (type === "offline" || type === "online") this.#isOffline = type === "offline";
    if (type === "disconnect" && this.#mustStayConnected) this.failures.add(`disconnected on a working link: ${fields.reason}`);
    if (type === "error") this.#handleError(fields);
  }

  checkDownload(downloadedBytes) {
    if (downloadedBytes <= MAX_DOWNLOAD_RATIO * this.usefulBytes) return;
    this.failures.add(`downloaded more than ${MAX_DOWNLOAD_RATIO} times the useful bytes`);
  }

  #handleError(error) {
    // Going offline fails a handshake. It must do so at once, and not by the timeout.
    if (this.#isOffline && error.code === "connection_failed" && !error.message.endsWith("timeout")) return;
    this.failures.add(`error: ${JSON.stringify(error)}`);
  }

  #handleEvent(number) {
    // A reported gap excuses only the events that the room no longer has.
    const isExcused = this.#isAfterReset && number <= this.emittedCount - MAX_ENTRIES[this.#plan.channel];
    if (number !== this.#next && !isExcused) this.failures.add(`got event ${number} instead of ${this.#next}`);
    this.received.add(number);
    [this.#next, this.#isAfterReset] = [number + 1, false];
  }
}
