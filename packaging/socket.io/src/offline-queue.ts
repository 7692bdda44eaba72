import { addExitHook, removeExitHook } from "./drain";
import { Link, type LinkContext, packetLength } from "./link";
import { LinkGroup } from "./link-group";
import { type ClusterMessage, copyAttachments, copyBytes, type Emit } from "./words";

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
    this.messages.push(copyMessage(message));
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

  /** Links to `urls`, sends all messages on the first link that is up, and closes the links again. */
  async sendOnce(urls: string[], context: LinkContext): Promise<void> {
    const groups: LinkGroup[] = [];
    let timer: NodeJS.Timeout | undefined;
    let reason = "no node has responded";
    const link = await new Promise<Link | undefined>((resolve) => {
      timer = setTimeout(resolve, LINK_WAIT_MS, undefined);
      for (const url of urls) {
        const createLink = (address: string): Link => {
          const created = new Link(url, address, context);
          return created.on("up", () => resolve(created));
        };
        groups.push(new LinkGroup(url, { createLink, onFailed: (error) => (reason = error.message) }));
      }
      for (const group of groups) group.open();
    });
    clearTimeout(timer);
    const messages = this.take();
    for (const message of messages) link?.say(message);
    await link?.sync();
    if (!link?.node && messages.length > 0) this.report(`dropped ${messages.length} messages of a closed server: ${reason}`);
    await Promise.all(groups.map((group) => group.close()));
  }

  // `process.emitWarning` needs the event loop.
  private readonly warnAtExit = (): void => {
    console.warn(`Tidings: dropped ${this.messages.length + this.droppedCount} messages that were waiting for a link`);
  };
}

/** Returns a message that retains only the bytes with which it counts. */
function copyMessage(message: ClusterMessage): ClusterMessage {
  const copyEmit = <T extends Emit>(emit: T): T => ({ ...emit, p: copyAttachments(emit.p) });
  if ("emit" in message) return { emit: copyEmit(message.emit) };
  if ("ask" in message) return { ask: { ...message.ask, emit: copyEmit(message.ask.emit) } };
  return "relay" in message ? { relay: { ...message.relay, body: copyBytes(message.relay.body) } } : message;
}
