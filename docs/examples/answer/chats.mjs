// A stand-in for your table of chats, with the column for each one's latest answer.
import { randomUUID } from "node:crypto";

const MAX_CHATS = 10_000;

/** @typedef {{ id: string, room: string }} Answer */

/** @type {Map<string, Answer>} */
const answers = new Map();

/** @param {string} user @param {string} chat @returns {Answer} */
export function addAnswer(user, chat) {
  const id = randomUUID();
  const answer = { id, room: `answer:${user}:${id}` };
  answers.set(`${user}:${chat}`, answer);
  if (answers.size > MAX_CHATS) answers.delete(answers.keys().next().value);
  return answer;
}

/** Sets `response.locals.answer`. @type {import("express").RequestHandler} */
export function findAnswer(request, response, next) {
  response.locals.answer = answers.get(`${response.locals.user}:${request.params.chat}`);
  if (response.locals.answer) return next();
  response.status(404).send("This answer does not exist, or belongs to another user.");
}
