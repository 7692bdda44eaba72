// Uses of @tidings/client that must compile, or must not. tests/npm/check does not run this file.
import { connect, type Status } from "@tidings/client";
import { useStatus, useSubscription } from "@tidings/client/react";

const client = connect("http://127.0.0.1:8080", { getToken: async () => "token", transports: ["websocket"] });

export const unsubscribe: () => void = client.subscribe("chat", { id: "tea" }, {
  last: 50,
  onEvent: (name, message: { text: string }) => console.log(name.length, message.text),
  onSubscribed: ({ complete, signal }) => complete && signal.aborted,
});
export const status: Status = useStatus(client);
// @ts-expect-error `last` is a number. This also fails if the types decay to `any`.
useSubscription(client, "chat", null, { last: "50" });
