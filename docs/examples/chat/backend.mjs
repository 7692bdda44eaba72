// Validates a message and sends it to the room, once, however often the page repeats it.
const MAX_TEXT_LENGTH = 500;
const MAX_ID_LENGTH = 64;
const MAX_REMEMBERED_IDS = 100_000;
const FLUSH_TIMEOUT_MS = 2000;

export const HOOK_EVENTS = ["say"];

const isText = (value, maxLength) => typeof value === "string" && value.trim() && value.length <= maxLength;
const refuse = (code, message) => ({ refuse: { code, message } });

/** @param {import("../lib/main.mjs").Context} context */
export function start({ hooks, tidings }) {
  // Stands in for a table of messages with a unique index on the author and the id.
  const accepted = new Set();

  hooks.say = async (user, message) => {
    const { id, author, text } = message ?? {};
    if (!isText(id, MAX_ID_LENGTH)) return refuse("invalid_params", "A message needs an id.");
    if (!isText(text, MAX_TEXT_LENGTH)) {
      return refuse("invalid_params", `A message has 1 to ${MAX_TEXT_LENGTH} characters.`);
    }
    // A retry can outlive the login under which the message was written.
    if (author !== user) return refuse("user_changed", "Another user wrote this message.");

    const key = `${user}:${id}`;
    if (!accepted.has(key)) {
      accepted.add(key);
      if (accepted.size > MAX_REMEMBERED_IDS) accepted.delete(accepted.values().next().value);
      tidings.to("chat:tea").emit("message", { author, text, sentAt: Date.now() });
    }
    const isFlushed = await tidings.flush(FLUSH_TIMEOUT_MS);
    return isFlushed ? { ack: [{ ok: true }] } : refuse("unavailable", "The message is delayed.");
  };
}
