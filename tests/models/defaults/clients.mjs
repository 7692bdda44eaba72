// The ways in which a page connects, each as the manual has it. Each returns the function that closes its client.
import { EventSource } from "eventsource";
import { io } from "socket.io-client";
import { docExample } from "../../clients/lib/manual.mjs";
import { folder } from "../../clients/link/installed.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);
const { keepSubscribed } = await import(`data:text/javascript,${encodeURIComponent(docExample("WEBSOCKET_API.md", "keep-subscribed"))}`);

const QUICK_RECONNECTS = { reconnectionDelay: 100, reconnectionDelayMax: 500 };

export const CLIENTS = {
  "socket.io-client"(page, url) {
    const socket = io(url, { ...QUICK_RECONNECTS, forceNew: true, auth: { token: page.token } });
    followSocket(page, socket);
    socket.on("note", (note) => page.receive(note));
    for (const { channel, params, room } of page.subscriptions) {
      let mustReload = false;
      socket.on("connect", () => {
        mustReload ||= !socket.recovered;
        if (mustReload) page.discard(room);
      });
      keepSubscribed(socket, channel, params, ({ ok, error }) => {
        if (!ok) return page.violations.push(`${page} could not subscribe: ${error.message}`);
        if (mustReload) page.load(room);
        mustReload = false;
      });
    }
    return () => socket.disconnect();
  },

  "@tidings/client"(page, url) {
    const client = connect(url, { ...QUICK_RECONNECTS, getToken: () => page.token, onError: ({ code }) => page.log("error", code) });
    followSocket(page, client.socket);
    client.socket.on("note", (note) => page.subscriptions.some(({ room }) => room === note.feed) || page.receive(note));
    for (const { channel, params, room } of page.subscriptions) {
      client.subscribe(channel, params, { onEvent: (_, note) => page.receive(note), onReset: () => page.discard(room), onSubscribed: () => page.load(room) });
    }
    return () => client.close();
  },

  "event stream"(page, url) {
    const source = openStream(page, url, "json");
    source.addEventListener("message", ({ data }) => {
      const { event, args } = JSON.parse(data);
      if (event === "note") page.receive(args[0]);
      if (event === "connect") handleStreamStart(page, args[0], !args[0].recovered);
    });
    return () => source.close();
  },

  "raw event stream"(page, url) {
    const source = openStream(page, url, "raw");
    let mustReload = false;
    source.addEventListener("note", ({ data }) => page.receive(JSON.parse(data)));
    source.addEventListener("tidings:reload", () => (mustReload = true));
    // The reload waits for this event, which follows at once and has the socket's id.
    source.addEventListener("tidings:connect", ({ data }) => {
      handleStreamStart(page, JSON.parse(data), mustReload);
      mustReload = false;
    });
    return () => source.close();
  },
};

function followSocket(page, socket) {
  socket.io.on("reconnect_attempt", () => page.redial());
  socket.on("disconnect", (reason) => page.handleDisconnect(reason));
  socket.on("connect", () => {
    page.handleConnect(socket.recovered);
    if (!socket.recovered) page.loadOtherRooms(socket.id);
  });
}

function openStream(page, url, format) {
  const query = new URLSearchParams({ format, token: page.token });
  for (const { channel, params } of page.subscriptions) {
    query.append("subscribe", channel);
    for (const [name, value] of Object.entries(params)) query.append(`${channel}.${name}`, value);
  }
  let attemptCount = 0;
  const source = new EventSource(`${url}/events?${query}`, {
    fetch(...args) {
      if (attemptCount++ > 0) page.redial();
      return fetch(...args);
    },
  });
  source.addEventListener("error", ({ message }) => page.handleDisconnect(message));
  return source;
}

function handleStreamStart(page, { recovered, sid }, mustReload) {
  page.handleConnect(recovered && !mustReload);
  if (!mustReload) return;
  for (const { room } of page.subscriptions) page.load(room);
  page.loadOtherRooms(sid);
}
