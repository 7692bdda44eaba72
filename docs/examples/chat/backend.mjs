// Validates a message, adds its author, and sends it to the room.
const MAX_TEXT_LENGTH = 500;

/** @param {import("../lib/main.mjs").Context} context */
export function start({ api, tidings }) {
  api.post("/messages", (request, response) => {
    const text = request.body?.text;
    if (typeof text !== "string" || !text.trim() || text.length > MAX_TEXT_LENGTH) {
      return response.status(400).send(`A message has 1 to ${MAX_TEXT_LENGTH} characters.`);
    }
    const message = { author: response.locals.user, text, sentAt: Date.now() };
    tidings.to("chat:tea").emit("message", message);
    response.sendStatus(202);
  });
}
