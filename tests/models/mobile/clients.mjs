// Clients that show all events of one room, written as the manual advises. Each reports:
//
//   connect, disconnect  changes of its connection
//   subscribed           the acknowledgement of its subscription
//   event                an event to show
//   reset                a possible gap, at which the application discards what it has shown
//   error                a refusal, or a failed handshake of @tidings/client
//
// The libraries look for the page's globals when they load, so they are imported late.
import { Agent } from "node:http";

const STREAM_SILENCE_TIMEOUT_MS = 70_000;

export const CLIENTS = { "socket.io-client": startSocket, "@tidings/client": startTidingsClient, eventsource: startStream };

async function startSocket({ url, token, channel, id, transports }, report) {
  const { io } = await import("socket.io-client");
  const socket = io(url, { ...socketOptions(transports), auth: { token } });
  reportConnections(socket, report);
  socket.on("message", ({ number }) => report("event", { number }));
  socket.on("connect_error", ({ message }) => socket.active || report("error", { message }));
  socket.on("connect", () => {
    if (!socket.recovered) report("reset");
    socket.emit(`subscribe:${channel}`, { id }, { all: true }, ({ ok, error }) => report(ok ? "subscribed" : "error", error));
  });
}

async function startTidingsClient({ url, token, channel, id, transports, packages }, report) {
  const { connect } = await import(`${packages}/node_modules/@tidings/client/dist/index.js`);
  const onError = ({ code, message }) => report("error", { code, message });
  const client = connect(url, { ...socketOptions(transports), getToken: () => token, onError });
  reportConnections(client.socket, report);
  // `onError` gets only the first failed handshake of an outage.
  client.socket.on("connect_error", ({ message }) => client.socket.active && onError({ code: "connection_failed", message }));
  client.subscribe(channel, { id }, {
    all: true,
    onEvent: (_, { number }) => report("event", { number }),
    onReset: () => report("reset"),
    onSubscribed: () => report("subscribed"),
  });
}

async function startStream({ url, token, channel, id }, report) {
  const { EventSource } = await import("eventsource");
  const query = new URLSearchParams({ token, subscribe: channel, [`${channel}.id`]: id, [`${channel}.all`]: true });
  let source;
  const silenceTimer = setTimeout(() => {
    report("disconnect", { reason: "silence" });
    source.close();
    open();
  }, STREAM_SILENCE_TIMEOUT_MS);

  function open() {
    silenceTimer.refresh();
    source = new EventSource(`${url}/events?${query}`);
    source.addEventListener("ping", () => silenceTimer.refresh());
    source.onerror = ({ code, message }) => report(code ? "error" : "disconnect", { code, reason: message });
    source.onmessage = handleMessage;
  }

  function handleMessage({ data, lastEventId }) {
    const { event, args: [{ number, recovered }] } = JSON.parse(data);
    silenceTimer.refresh();
    query.set("resume", lastEventId);
    if (event === "message") report("event", { number });
    if (event !== "connect") return;
    report("connect", { recovered });
    if (!recovered) report("reset");
    report("subscribed");
  }

  open();
}

/** Returns options with which polls reuse connections, as in a browser. */
function socketOptions(transports) {
  return { transports, transportOptions: { polling: { agent: new Agent({ keepAlive: true }) } } };
}

function reportConnections(socket, report) {
  socket.on("connect", () => report("connect", { recovered: socket.recovered }));
  socket.on("disconnect", (reason) => report("disconnect", { reason }));
}
