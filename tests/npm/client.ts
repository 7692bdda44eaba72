// Uses of @tidings/client that must compile, or must not. tests/npm/check does not run this file.
import { connect, type Members, type Status, StreamError, type SubscriptionStatus } from "@tidings/client";
import { usePresence, useStatus, useSubscription } from "@tidings/client/react";

const client = connect("http://127.0.0.1:8080", { getToken: async () => "token", transports: ["websocket"] });

export const unsubscribe: () => void = client.subscribe("chat", { id: "tea" }, {
  last: 50,
  onEvent: (name, message: { text: string }) => console.log(name.length, message.text),
  onSubscribed: ({ complete, signal }) => complete && signal.aborted,
});
export const status: Status = useStatus(client);
// @ts-expect-error `last` is a number. This also fails if the types decay to `any`.
useSubscription(client, "chat", null, { last: "50" });

interface BoardParams { id: string }
interface Card { title: string }
interface BoardEvents {
  added: (card: Card) => void;
  moved: (id: number, column: string) => void;
}
const params: BoardParams = { id: "a" };

export const boardStatus: SubscriptionStatus = useSubscription<BoardEvents, Card[]>(client, "board", params, {
  onEvent: (name, data) => (name === "added" ? data.title : data.toFixed()),
  onSubscribed: ({ snapshot }) => snapshot?.[0].title,
});
// @ts-expect-error There is no such event.
client.subscribe<BoardEvents>("board", params, { onEvent: (name) => name === "deleted" });
client.subscribe<BoardEvents>("board", params, { onEvent: (name) => name === "added" });
client.subscribe("board", params, { onEvent: (name: "added", card: Card) => name + card.title });
export const title: string | undefined = usePresence<Card>(client, "board", params).members[0].claims?.title;
export const isAway: boolean | undefined = usePresence(client, "board", params, { isAway: true }).members[0].state?.isAway;
export const chunks: ReadableStream<Card> = client.readStream<Card>("answer", params);
export const code: string = new StreamError("stopped", "").code;
client.subscribe("board", params, {
  load: async ({ signal }) => ({ offset: null, state: [{ title: String(signal.aborted) }] }),
  onState: (cards) => cards[0].title,
  onPresence: ({ count }: Members) => count,
}).send("typing");
// @ts-expect-error The offset is missing.
client.subscribe("board", params, { load: () => ({ state: 1 }) });
export const refreshed: Promise<void> = client.refresh();
