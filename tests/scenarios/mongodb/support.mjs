// Sessions as Passport and connect-mongo store them, and nodes that accept them.
import { randomUUID } from "node:crypto";
import { waitFor } from "./replica-set.mjs";

/** @typedef {import("../../clients/lib/node.mjs").Node} Node */

/** @param {string} uri */
export const configFor = (uri, timeout = "20s") => `
  auth.mode = "session"
  session.user_field = "passport.user"
  channels.news = { rooms = ["news"], class = "recoverable" }
  mongodb.uri = "${uri}"
  mongodb.timeout = "${timeout}"
`;

/**
 * Stores a session, and returns its `auth`.
 * @param {import("mongodb").Db} db
 * @param {string} userId
 */
export async function logIn(db, userId) {
  const sessionID = randomUUID();
  const session = JSON.stringify({ cookie: {}, passport: { user: userId } });
  await db.collection("sessions").insertOne({ _id: sessionID, session, expires: new Date(Date.now() + 3_600_000) });
  return { sessionID, userId };
}

/** @type {(node: Node, method: string) => Promise<unknown>} */
export const waitForLogoutMethod = (node, method) =>
  waitFor(`logouts are detected by ${method}`, async () => {
    const { mongodb } = await (await node.request("GET", "/api/health/detailed")).json();
    return mongodb.logout.by === method;
  });
