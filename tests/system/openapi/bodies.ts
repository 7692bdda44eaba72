// Request bodies that the types from `openapi-typescript` must accept or reject.
import type { operations } from "./api";

type Body<Name extends keyof operations> =
  NonNullable<operations[Name]["requestBody"]> extends { content: { "application/json": infer Json } } ? Json : never;

export const emit: Body<"emit"> = { user: "alice", event: "hello", data: { id: 17 } };
export const batch: Body<"emitBatch"> = [
  { rooms: ["a", "b"], except: "c", event: "hello", args: [1, "two"], ack: { timeoutMs: 50 } },
  { broadcast: true, event: "hello", volatile: true },
  { path: "/api/v1/users/alice/trades/executed", data: { id: 17 } },
];
export const session: Body<"createSession"> = { userId: "alice", claims: { org: "acme" } };
export const leave: Body<"leave"> = { users: ["7"] };
export const disconnect: Body<"disconnectUser"> = {};
export const quote: Body<"quote"> = { price: 190.5 };
export const report: Body<"report"> = { obeys: true };

// @ts-expect-error The event is missing.
export const withoutEvent: Body<"emit"> = { user: "alice" };
// @ts-expect-error The field is unknown.
export const misspelled: Body<"emit"> = { usr: "alice", event: "hello" };
