// Starts, resumes and stops answers. Each goes into a room of its own, whether or not a page is listening.
import { compactDeltas } from "@tidings/emitter/api";
import { addAnswer, findAnswer } from "./chats.mjs";
import { generate } from "./model.mjs";

export const NODE_COUNT = 3;

/** @param {import("../lib/main.mjs").Context} context */
export function start({ api, tidingsApi }) {
  api.post("/chat", async ({ body }, response) => {
    const { id, room } = addAnswer(response.locals.user, body.id);
    await tidingsApi.startStream(room, async (signal) => (await generate(body.messages, signal)).pipeThrough(compactDeltas()));
    response.json({ id });
  });
  api.get("/chat/:chat/stream", findAnswer, (_, response) => response.json({ id: response.locals.answer.id }));
  api.delete("/chat/:chat/stream", findAnswer, async (_, response) => response.json(await tidingsApi.stopStream(response.locals.answer.room)));
}
