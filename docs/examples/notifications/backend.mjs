// Notifies a user of a finished job, and tells all the user's tabs what has been read.
const EXPORT_DURATION_MS = 2000;

/** @param {import("../lib/main.mjs").Context} context */
export function start({ api, tidings }) {
  let lastId = 0;

  api.post("/exports", (_, response) => {
    const inbox = tidings.to(`inbox:${response.locals.user}`);
    setTimeout(() => {
      const id = ++lastId;
      inbox.emit("notification", { id, text: `Report ${id} is ready.`, sentAt: Date.now() });
    }, EXPORT_DURATION_MS);
    response.sendStatus(202);
  });

  api.post("/read", (request, response) => {
    const upToId = request.body?.upToId;
    if (!Number.isInteger(upToId)) return response.status(400).send("upToId must be an integer.");
    tidings.to(`inbox:${response.locals.user}`).emit("read", { upToId });
    response.sendStatus(202);
  });
}
