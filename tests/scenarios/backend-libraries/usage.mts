// What an event map accepts and rejects. types.test.mjs compiles this file, and does not run it.
import { Api, verifyHook } from "@tidings/emitter/api";

export const untyped = new Api();
await untyped.emit({ broadcast: true, event: "any", data: { n: 1 } });

interface Events {
  shipped: (order: { id: string }) => void;
  moved: (x: number, y: number) => void;
  ping: () => void;
  hint: (text?: string) => void;
  question: (text: string, reply: (answer: boolean) => void) => void;
}
const api = new Api<Events>();
const room = "a";

void ((await api.emit({ room, event: "shipped", data: { id: "1" } })).kept satisfies boolean | undefined);
void ((await api.emit({ room, event: "question", data: "?", ack: { timeoutMs: 1 } })).missing satisfies string[]);
await api.emitBatch([{ room, event: "moved", args: [1, 2] }, { room, event: "ping" }, { room, event: "hint", data: "" }, { path: "/" }]);
// @ts-expect-error The event is unknown.
await api.emit({ room, event: "other" });
// @ts-expect-error The data has another type.
await api.emit({ room, event: "shipped", data: { id: 1 } });
// @ts-expect-error The data is missing.
await api.emit({ room, event: "shipped" });
// @ts-expect-error The event has two arguments.
await api.emit({ room, event: "moved", data: 1 });
// @ts-expect-error The target is missing.
await api.emit({ event: "ping" });
// @ts-expect-error There are two targets.
await api.emit({ room, user: "ann", event: "ping" });

for (const it of (await api.history(room)).events) {
  if (it.event === "shipped") void (it.args[0].id satisfies string);
}
for (const it of await verifyHook<Events>({ body: "", signature: null, secret: "" })) {
  if (it.event === "connect") void (it.args[0].ip satisfies string);
  if (it.event === "question") void (it.args satisfies [string]);
}
