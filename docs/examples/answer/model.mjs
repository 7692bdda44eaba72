// A stand-in for a language model, behind the AI SDK.
import { convertToModelMessages, generateId, streamText, toUIMessageStream } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { generatePrimes } from "./primes.mjs";

async function* generateParts() {
  yield { type: "text-start", id: "0" };
  for await (const delta of generatePrimes()) yield { type: "text-delta", id: "0", delta };
  yield { type: "text-end", id: "0" };
  yield { type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } };
}

/**
 * @param {import("ai").UIMessage[]} messages
 * @param {AbortSignal} abortSignal
 * @returns {Promise<ReadableStream<import("ai").UIMessageChunk>>}
 */
export async function generate(messages, abortSignal) {
  const model = new MockLanguageModelV4({ doStream: { stream: ReadableStream.from(generateParts()) } });
  const { stream } = streamText({ model, messages: await convertToModelMessages(messages), abortSignal });
  return toUIMessageStream({ stream, originalMessages: messages, generateMessageId: generateId });
}
