// Streams each answer into a room of its own, whether or not a page is listening.
import { randomUUID } from "node:crypto";
import { generate } from "./model.mjs";

export const NODE_COUNT = 3;

/** @param {import("../lib/main.mjs").Context} context */
export function start({ api, tidings, killNode }) {
  api.post("/answers", async (_, response) => {
    const id = randomUUID();
    response.status(202).send(id);
    const room = tidings.to(`answer:${response.locals.user}:${id}`);
    for await (const text of generate()) room.emit("piece", text);
    room.emit("done");
  });

  api.post("/kill", (_, response) => {
    if (killNode()) return response.sendStatus(204);
    response.status(409).send("One node is already dead, and the other two are the quorum.");
  });
}
