// Sends messages in order, and repeats each until the backend has acknowledged or refused it.
import { client, user } from "../../lib/page/common.js";

const TEMPORARY_CODES = ["disconnected", "unavailable", "rate_limited"];

let previous = Promise.resolve();

/** @param {string} text @returns {Promise<void>} Rejects if the message is refused. */
export function send(text) {
  // Every attempt has the same id, by which the backend recognizes a repeat.
  const message = { id: crypto.randomUUID(), author: user, text };
  const sent = previous.then(() => sendWithRetry(message));
  previous = sent.catch(() => {});
  return sent;
}

/** @param {{ id: string, author: string, text: string }} message */
async function sendWithRetry(message) {
  for (;;) {
    // No timeout is needed: an emit waits while offline, and fails when its connection ends.
    const { ok, error } = await client.socket.emitWithAck("say", message).catch((error) => ({ error }));
    if (ok) return;
    if (!TEMPORARY_CODES.includes(error.code ?? "disconnected")) throw new Error(error.message);
    await new Promise((resolve) => setTimeout(resolve, (error.retryAfter ?? 1) * 1000));
  }
}
