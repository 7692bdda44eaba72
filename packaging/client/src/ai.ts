// A transport for `useChat` of Vercel's AI SDK, whose answers are streams.
import { DefaultChatTransport, HttpChatTransport, type HttpChatTransportInitOptions, type UIMessage, type UIMessageChunk } from "ai";
import type { Client } from "./client.js";

export interface TidingsChatTransportOptions<Message extends UIMessage = UIMessage> extends HttpChatTransportInitOptions<Message> {
  client: Client;
  /** The channel of the answers. The backend responds with the parameters for it, as JSON. */
  channel: string;
}

export class TidingsChatTransport<Message extends UIMessage = UIMessage> extends HttpChatTransport<Message> {
  readonly resumeStreamIsReplay = true;
  /** The requests that start an answer, by chat, which a stop must not overtake. */
  private readonly starts = new Map<string, Promise<unknown>>();

  constructor(private readonly options: TidingsChatTransportOptions<Message>) {
    super(options);
  }

  override async sendMessages(request: Parameters<HttpChatTransport<Message>["sendMessages"]>[0]): Promise<ReadableStream<UIMessageChunk>> {
    const started = super.sendMessages(request);
    this.starts.set(request.chatId, started);
    try {
      return await started;
    } finally {
      if (this.starts.get(request.chatId) === started) this.starts.delete(request.chatId);
    }
  }

  /**
   * Asks the backend to stop a chat's answer, with DELETE at the URL for resuming. The `stop` of `useChat` cannot do that,
   * because it also runs when a component unmounts.
   */
  async stop(chatId: string): Promise<void> {
    await Promise.allSettled([this.starts.get(chatId)]);
    const send = this.fetch ?? fetch;
    const deleting = new DefaultChatTransport({ ...this.options, fetch: (url, init) => send(url, { ...init, method: "DELETE" }) });
    await (await deleting.reconnectToStream({ chatId }))?.cancel();
  }

  protected processResponseStream(body: ReadableStream<Uint8Array>): ReadableStream<UIMessageChunk> {
    const { client, channel } = this.options;
    const opened = new Response(body).json().then((params) => client.readStream<UIMessageChunk | string>(channel, params).getReader());
    // A stream that is never read reports no error.
    opened.catch(() => undefined);
    let previous: UIMessageChunk | undefined;
    const source: UnderlyingDefaultSource<UIMessageChunk> = {
      async pull(controller) {
        const { done, value } = await (await opened).read().catch(translateStop);
        if (done) return controller.close();
        if (typeof value === "string" && !(previous && "delta" in previous)) {
          void (await opened).cancel();
          throw new Error("the stream has text without a text-delta before it; write the chunks of toUIMessageStream");
        }
        // A string is a delta that `compactDeltas` has shortened.
        previous = typeof value === "string" ? ({ ...previous, delta: value } as UIMessageChunk) : value;
        controller.enqueue(previous);
      },
      cancel: () => opened.then((reader) => reader.cancel(), () => undefined),
    };
    return new ReadableStream(source, { highWaterMark: 0 });
  }
}

/** The SDK takes an `AbortError` for a stop, and then neither shows an error nor continues by itself. */
function translateStop(error: Error & { code?: string }): never {
  throw error.code === "stopped" ? new DOMException(error.message, "AbortError") : error;
}
