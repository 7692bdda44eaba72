/** Shortens the chunks of Vercel's AI SDK for `@tidings/client/ai`, which restores them. */

/** Replaces a chunk with its `delta` if it has nothing else that is new. The envelope would be ten times a token's size. */
export function compactDeltas<Chunk extends object>(): TransformStream<Chunk, Chunk | string> {
  let previousEnvelope: string | undefined;
  return new TransformStream({
    transform(chunk, controller) {
      const { delta, ...rest } = chunk as { delta?: unknown };
      const envelope = typeof delta === "string" ? JSON.stringify(rest) : undefined;
      controller.enqueue(envelope && envelope === previousEnvelope ? (delta as string) : chunk);
      previousEnvelope = envelope;
    },
  });
}
