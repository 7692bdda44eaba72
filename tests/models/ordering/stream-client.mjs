// A client that reads Server-Sent Events with the npm package `eventsource`.
import { EventSource } from "eventsource";
import { Client } from "./client.mjs";
import { channelOf, keyOf } from "./program.mjs";

export class StreamClient extends Client {
  #source;
  #lastEventId = "";

  connect(node) {
    const source = (this.#source = new EventSource(`${node.url}/events?${this.#formatQuery()}`));
    this.connectionCount += 1;
    return new Promise((resolve) => {
      source.onmessage = ({ data, lastEventId }) => {
        const { event, args: [argument] } = JSON.parse(data);
        this.#lastEventId = lastEventId;
        this.#handleEvent(event, argument);
        if (event === "connect") resolve(argument.recovered ? "recovered" : "new");
      };
      source.onerror = ({ code, message }) => {
        this.record("end", { code, message });
        // The package sets its timer for a reconnect after this handler.
        queueMicrotask(() => source.close());
        if (code === 204) this.#lastEventId = "";
        resolve(code >= 400 ? "refused" : "closed");
      };
    });
  }

  get isConnected() {
    return this.#source?.readyState === EventSource.OPEN;
  }

  drop() {
    this.close();
  }

  close() {
    this.#source?.close();
  }

  #formatQuery() {
    const query = new URLSearchParams({ token: this.auth.token ?? this.auth.sessionID, resume: this.#lastEventId });
    for (const room of this.urlRooms) {
      query.append("subscribe", channelOf(room));
      query.append(`${channelOf(room)}.id`, this.execution.globalName(keyOf(room)));
    }
    return query;
  }

  #handleEvent(event, argument) {
    if (event === "note") this.record("event", { id: argument.id });
    if (event === "rooms:lost") this.record(event, { rooms: argument.rooms.map(this.execution.localName) });
    if (event === "disconnect") this.record(event, argument);
    if (event !== "connect") return;
    this.id = argument.sid;
    this.record(event, { recovered: argument.recovered, urlRooms: this.urlRooms });
  }
}
