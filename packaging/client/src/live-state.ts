// A subscription with `load`: each loaded state gets a subscription that continues from its offset.
import { Listener } from "./listener.js";
import { retryTime } from "./subscription.js";
import type { ClientError, Handle, SubscribeOptions, SubscriptionStatus } from "./types.js";

const OUTDATED = {
  code: "outdated_state",
  message: "the offset from load is missing, too old or another room's, so the state is loaded again",
};

export class LiveState implements Handle {
  /** Reports the status and the errors. */
  private readonly listener: Listener;
  /** An outdated one stays until its successor begins, so that the socket stays in the room. */
  private current?: Handle;
  private readonly firstLoad = new AbortController();
  /** Number of loads since a subscription last continued from its offset. */
  private attempts = 0;
  /** Whether the current subscription has begun, so that a logout resets it. */
  private hasBegun = false;

  constructor(
    private readonly subscribe: (options: SubscribeOptions) => Handle,
    private readonly options: SubscribeOptions,
    onUnhandledError: (error: ClientError) => void,
  ) {
    if (!options.onState || options.last || options.all) throw new TypeError("load needs onState, and excludes last and all");
    this.listener = new Listener(options, onUnhandledError);
    if ("after" in options) this.follow(options.after);
    // Deferred, so that the handlers can use the result of `subscribe`.
    else queueMicrotask(() => void this.load(this.firstLoad.signal));
  }

  get status(): SubscriptionStatus {
    return this.listener.status;
  }

  get rooms(): string[] {
    return this.current?.rooms ?? [];
  }

  report(error: ClientError): void {
    this.listener.report(error);
  }

  /** Discards a state that the previous user has loaded, or is loading. */
  handleLogout(): void {
    if (this.hasBegun) return;
    this.firstLoad.abort();
    // Without an offset, the subscription is outdated from its start.
    this.follow(null);
  }

  close(): void {
    this.listener.close();
    this.firstLoad.abort();
    this.current?.close();
  }

  private async load(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      if (this.attempts > 0) await sleepUntil(retryTime(this.attempts - 1), signal);
      if (signal.aborted) return;
      this.listener.setStatus(this.attempts++ > 0 ? "retrying" : "loading");
      try {
        const loaded = await (this.options as Required<SubscribeOptions>).load({ signal });
        if (!("state" in Object(loaded))) throw new TypeError("load must return { state, offset }");
        if (!signal.aborted) await this.options.onState?.(loaded.state);
        if (!signal.aborted) this.follow(loaded.offset);
        return;
      } catch (cause) {
        if (signal.aborted) return;
        this.listener.setStatus("retrying");
        this.listener.report({ code: "handler_failed", message: String(cause), cause });
      }
    }
  }

  private follow(after: SubscribeOptions["after"]): void {
    const { options, current: previous } = this;
    let isOutdated = false;
    this.hasBegun = false;
    this.current = this.subscribe({
      after,
      onEvent: (name, ...args) => (isOutdated ? undefined : options.onEvent?.(name, ...args)),
      onPresence: options.onPresence,
      onReset: () => {
        isOutdated = true;
        return options.onReset?.();
      },
      // Waiting for this call keeps a page from loading while it is offline or logged out.
      onSubscribed: (subscribed) => {
        this.hasBegun = true;
        if (!isOutdated) this.attempts = 0;
        // Once is normal, after an outage.
        if (this.attempts > 1) this.listener.report({ ...OUTDATED });
        return isOutdated ? this.load(subscribed.signal) : options.onSubscribed?.(subscribed);
      },
      onStatus: (status) => this.listener.setStatus(status),
      onError: (error) => this.listener.report(error),
    });
    previous?.close();
    this.listener.setStatus("subscribing");
  }
}

function sleepUntil(time: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const wake = (): void => {
      clearTimeout(timer);
      signal.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, time - performance.now());
    signal.addEventListener("abort", wake);
  });
}
