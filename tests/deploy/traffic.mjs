// Keeps clients with sessions connected through a load balancer, and emits numbered events to each.
//
//   TIDINGS_API_KEY=… node traffic.mjs CLIENT_URL API_URL
//
// Prints "ready". When standard input ends, prints a JSON report and exits.
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { io } from "socket.io-client";
import { until } from "../clients/lib/check.mjs";

const [clientUrl, apiUrl] = process.argv.slice(2);
const CLIENTS = 8;
const EMIT_INTERVAL_MS = 400;
const TIMEOUT_MS = 90_000;
const RETRY_DELAY_MS = 200;

/** Sends a request, and retries after a network error or a 5xx response as the manual advises. */
async function post(route, body) {
  const attempt = async () => {
    try {
      const response = await fetch(`${apiUrl}/api/v1${route}`, {
        method: "POST",
        headers: { authorization: `Bearer ${process.env.TIDINGS_API_KEY}`, "content-type": "application/json" },
        body: JSON.stringify(body),
        signal: AbortSignal.timeout(5000),
      });
      return response.status < 500 && { ok: response.ok, body: await response.json() };
    } catch {
      return false;
    }
  };
  const result = await until(`POST ${route} gets a status below 500`, attempt, TIMEOUT_MS, RETRY_DELAY_MS);
  if (!result.ok) throw new Error(`POST ${route} failed: ${JSON.stringify(result)}`);
  return result.body;
}

function connect({ userId, sessionID }, transports = ["websocket"]) {
  const options = { forceNew: true, reconnectionDelay: 200, reconnectionDelayMax: 1000, timeout: 5000 };
  const socket = io(clientUrl, { ...options, transports, auth: { userId, sessionID } });
  const client = { userId, socket, received: [], emitted: 0, recovered: 0, notRecovered: -1, errors: [] };
  socket.on("numbered", (number) => client.received.push(number));
  socket.on("connect_error", (error) => {
    // An inactive socket was rejected for good, and does not retry.
    if (!socket.active) client.errors.push(error.data?.code ?? error.message);
  });
  socket.on("connect", () => {
    if (socket.recovered) {
      client.recovered++;
      return;
    }
    client.notRecovered++;
    socket.emit("subscribe:trades", (reply) => (client.subscribed = reply.ok));
  });
  return client;
}

const createSessions = (prefix) =>
  Promise.all(Array.from({ length: CLIENTS }, (_, n) => post("/sessions", { userId: `${prefix}-${n}` })));
const emit = (userId, number) =>
  post("/emit", { room: `trades:${userId}`, event: "numbered", data: number, id: `${userId}-${number}` });
const sum = (clients, count) => clients.reduce((total, client) => total + count(client), 0);

// These users stay offline until the end, so no node has seen their sessions in use.
const offlineSessions = await createSessions("offline");
// Half of the clients start with polling, whose requests may reach different nodes.
const clients = (await createSessions("online")).map((session, n) =>
  connect(session, n % 2 ? ["polling", "websocket"] : ["websocket"]),
);
await until(
  () => `all clients have subscribed; errors: ${clients.flatMap((client) => client.errors)}`,
  () => clients.every((client) => client.subscribed),
  TIMEOUT_MS,
);

let running = true;
let notKept = 0;
const emitters = clients.map(async (client) => {
  for (; running; await sleep(EMIT_INTERVAL_MS)) {
    if (!(await emit(client.userId, client.emitted)).kept) notKept++;
    client.emitted++;
  }
});
console.log("ready");

await once(process.stdin.resume(), "end");
running = false;
await Promise.all(emitters);
const returning = offlineSessions.map((session) => connect(session));
const everyone = [...clients, ...returning];
const isComplete = (client) => client.socket.connected && client.received.length >= client.emitted;
const isSettled = () => everyone.every((client) => isComplete(client) || client.errors.length);
// After a timeout, the report says what is missing.
await until("all clients have their events", isSettled, TIMEOUT_MS).catch(() => {});

console.log(
  JSON.stringify({
    emitted: sum(clients, (client) => client.emitted),
    recovered: sum(clients, (client) => client.recovered),
    problems: {
      notKept,
      lost: sum(clients, (client) => client.emitted - new Set(client.received).size),
      repeatedOrReordered: sum(clients, ({ received }) => received.filter((n, i) => n <= received[i - 1]).length),
      notRecovered: sum(clients, (client) => client.notRecovered),
      disconnected: sum(everyone, (client) => !client.socket.connected),
      rejected: everyone.flatMap((client) => client.errors),
    },
  }),
);
process.exit(0);
