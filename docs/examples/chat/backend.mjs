// Validates a message and sends it to the room, once, however often the page repeats it.
const MAX_TEXT_LENGTH = 500;
const MAX_ID_LENGTH = 64;
const MAX_REMEMBERED_IDS = 100_000;

export const NODE_COUNT = 3;
export const HOOK_EVENTS = ["say"];

const isText = (value, maxLength) => typeof value === "string" && value.trim() && value.length <= maxLength;
const refuse = (code, message) => ({ refuse: { code, message } });

/** @param {import("../lib/main.mjs").Context} context */
export function start({ hooks, tidingsApi }) {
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
      try {
        // With this id, the node does not send the message twice if a response was lost.
        await tidingsApi.emit({ id: key, room: "chat:tea", event: "message", data: { author, text, sentAt: Date.now() } });
      } catch (error) {
        // A conflict means that an earlier attempt has sent the message, with another `sentAt`.
        if (error.code !== "conflict") {
          console.error(`failed to emit a message: ${error.message}`);
          return refuse(error.code === "invalid_params" ? error.code : "unavailable", "The message was not sent.");
        }
      }
      accepted.add(key);
      if (accepted.size > MAX_REMEMBERED_IDS) accepted.delete(accepted.values().next().value);
    }
    return { ack: [{ ok: true }] };
  };
}
