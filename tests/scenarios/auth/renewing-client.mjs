import { docExample } from "../../clients/lib/manual.mjs";

/** The manual's client that renews its token, subscribed with the manual's `subscribe.mjs`. It imports `./app.js`. */
export const RENEWING_CLIENT = `${docExample("auth.md", "auth-client")}
${docExample("WEBSOCKET_API.md", "subscribe")}
keepSubscribed(socket, "project", { id: "apollo" }, ({ error }) => error && console.error(error.message));
socket.on("task:changed", (task) => console.log("changed", task.id));
`;
