// Streams each answer into a room of its own, whether or not a page is listening.
import { randomUUID } from "node:crypto";
import { generate } from "./model.mjs";

export const NODE_COUNT = 3;

/** @param {import("../lib/main.mjs").Context} context */
export function start({ api, tidings, tidingsApi, killNode }) {
  api.post("/answers", async (_, response) => {
    const id = randomUUID();
    const room = `answer:${response.locals.user}:${id}`;
    let number = 0;
    try {
      // On a long-running node, a page would take an empty room for an expired answer.
      await tidingsApi.emit({ room, event: "start", data: number++ });
    } catch (error) {
      return response.status(503).send(`The answer could not start: ${error.message}`);
    }
    response.status(202).send(id);
    for await (const text of generate()) tidings.to(room).emit("piece", text, number++);
    tidings.to(room).emit("done", number);
  });

  api.post("/kill", (_, response) => {
    if (killNode()) return response.sendStatus(204);
    response.status(409).send("One node is already dead, and the other two are the quorum.");
  });
}
