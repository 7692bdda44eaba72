import { addExitHook, removeExitHook } from "./drain";
import { type Link, packetLength } from "./link";
import type { ClusterMessage } from "./words";

const MAX_QUEUE_BYTES = 16 << 20;

/** Size with which a message counts, besides its packet. */
const MESSAGE_OVERHEAD_BYTES = 128;

/** Time for which unsent messages keep a process alive, or delay `io.close()`. */
const LINK_WAIT_MS = 3000;

/** The messages that wait for a link. When the queue is full, it drops the newer ones. */
export class OfflineQueue {
  private messages: ClusterMessage[] = [];
  private bytes = 0;
  private droppedCount = 0;
  private keepAlive: NodeJS.Timeout | undefined;

  constructor(private readonly report: (problem: string) => void) {}

  get isEmpty(): boolean {
    return this.messages.length === 0;
  }

  push(message: ClusterMessage): void {
    if (this.bytes >= MAX_QUEUE_BYTES) {
      this.droppedCount += 1;
      if (this.droppedCount === 1) this.report(`${MAX_QUEUE_BYTES >> 20} MiB are waiting for a link; further messages are dropped`);
      return;
    }
    if (this.isEmpty) {
      this.keepAlive = setTimeout(() => undefined, LINK_WAIT_MS);
      addExitHook(this.warnAtExit);
    }
    this.messages.push(message);
    this.bytes += MESSAGE_OVERHEAD_BYTES + packetLength(message);
  }

  /** Removes and returns all messages. */
  take(): ClusterMessage[] {
    const { messages, droppedCount } = this;
    this.messages = [];
    this.bytes = this.droppedCount = 0;
    clearTimeout(this.keepAlive);
    removeExitHook(this.warnAtExit);
    if (droppedCount > 0) this.report(`dropped ${droppedCount} messages that did not fit into the queue`);
    return messages;
  }

  /** Opens `links`, sends all messages on the first that is up, and closes them again. */
  async sendOnce(links: Link[]): Promise<void> {
    let timer: NodeJS.Timeout | undefined;
    let reason = "no node has responded";
    const link = await new Promise<Link | undefined>((resolve) => {
      timer = setTimeout(resolve, LINK_WAIT_MS, undefined);
      for (const it of links) {
        it.on("up", () => resolve(it)).on("failed", (error) => (reason = error.message));
        it.open();
      }
    });
    clearTimeout(timer);
    const messages = this.take();
    for (const message of messages) link?.say(message);
    await link?.sync();
    if (!link?.node && messages.length > 0) this.report(`dropped ${messages.length} messages of a closed server: ${reason}`);
    await Promise.all(links.map((it) => it.close()));
  }

  // `process.emitWarning` needs the event loop.
  private readonly warnAtExit = (): void => {
    console.warn(`Tidings: dropped ${this.messages.length + this.droppedCount} messages that were waiting for a link`);
  };
}
