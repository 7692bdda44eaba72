// A program is plain data:
//
//   servers     1 or 2. Stock Socket.IO always runs it on one server.
//   setup       how the servers are set up, besides their options
//   options     Socket.IO's server options
//   clients     each one's transports, and the statement with which it acknowledges events
//   handlers    statements that run in the middleware and on connection, disconnecting and disconnect
//   steps       { kind, client, nsp, statements }. The statements of a step run in one tick.
//
// A statement is a list of pieces of JavaScript. A piece that is itself a list holds optional
// pieces, which the shrinker may remove.
import { nested } from "./values.mjs";

/** Timeout of all acknowledgements. The runner fires these timers itself, once a step has settled. */
export const ACK_TIMEOUT_MS = 59_000;

const constants = { nested, objectRoom: { name: "room" }, TIMEOUT: ACK_TIMEOUT_MS };
const VARIABLES = "io, nsp, parent, socket, socketOf, idOf, client, callback, report, ack, args";
const compiled = new WeakMap();

export const sourceOf = (statement) => statement.flat().join("");

/** Runs a statement. `scope` has the values of its variables. */
export function execute(statement, scope) {
  if (!compiled.has(statement)) {
    compiled.set(statement, new Function(`{ ${Object.keys(constants)} }`, `{ ${VARIABLES} }`, sourceOf(statement)));
  }
  compiled.get(statement)(constants, scope);
}

export function formatProgram({ servers, setup, options, clients, handlers, steps }) {
  const block = (statements) => statements.map(sourceOf).join("; ");
  const formatClient = ({ isOld, transports, reply }, index) =>
    `client ${index}: ${isOld ? "version 2, " : ""}${transports}; acknowledges by ${sourceOf(reply)}`;
  const used = (_, index) => steps.some((step) => step.client === index);
  return [
    `${servers} server(s), setup ${JSON.stringify(setup)}, options ${JSON.stringify(options)}`,
    ...clients.map(formatClient).filter(used),
    ...Object.entries(handlers).flatMap(([name, statements]) => (statements.length ? `on ${name}: ${block(statements)}` : [])),
    ...steps.map((it, index) => `${index + 1}. ${it.kind} (client ${it.client}, ${it.nsp}) ${block(it.statements)}`),
  ].join("\n");
}
