// Keeps clients with sessions connected through a load balancer, and emits numbered events to each.
//
//   TIDINGS_API_KEY=… node traffic.mjs CLIENT_URL API_URL[,API_URL…] [APPLICATION_URL]
//
// Runs 8 clients. With the URL of application.mjs, it runs 240 of every kind.
//
// Prints "ready". Answers each line of standard input with a JSON line that lists the clients that have not returned
// within 30 s. When the input ends, prints a JSON report and exits.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "../../clients/lib/check.mjs";
import { LinkedClient, SocketClient, StreamClient } from "./clients.mjs";

const [clientUrl, apiList, applicationUrl] = process.argv.slice(2);
const apiUrls = apiList.split(",");
const USERS = applicationUrl ? 30 : 8;
const EMIT_INTERVAL_MS = applicationUrl ? 3000 : 400;
const RETURN_TIMEOUT_MS = 30_000;
const TIMEOUT_MS = 90_000;
const RETRY_DELAY_MS = 200;
let requestCount = 0;

/** Sends a request, and retries after a network error or a 5xx response as the manual advises. */
async function post(route, body) {
  const attempt = async () => {
    try {
      const response = await fetch(`${apiUrls[requestCount++ % apiUrls.length]}/api/v1${route}`, {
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

function connectDevices(user, index) {
  // The requests of a client that starts with polling may reach different nodes.
  const transports = [["websocket"], ["polling", "websocket"], ["polling"]];
  if (!applicationUrl) return [new SocketClient(clientUrl, user, transports[index % 2])];
  return [
    ...transports.map((it) => new SocketClient(clientUrl, user, it)),
    new SocketClient(clientUrl, user),
    new StreamClient(clientUrl, user),
    new StreamClient(clientUrl, user),
    ...[clientUrl, applicationUrl].map((url) => new LinkedClient(url, user, transports[index % 3])),
  ];
}

const createUser = async (userId) => ({ ...(await post("/sessions", { userId })), emitted: 0, kept: [] });
const createUsers = (prefix) => Promise.all(Array.from({ length: USERS }, (_, n) => createUser(`${prefix}-${n}`)));
const emit = (userId, number) =>
  post("/emit", { room: `trades:${userId}`, event: "numbered", data: number, id: `${userId}-${number}` });
const sum = (items, count) => items.reduce((total, item) => total + count(item), 0);
const countRepeated = ({ received }) => received.filter((n, i) => n <= received[i - 1]).length;
const countMissing = ({ user, received }) => user.kept.filter((number) => !received.includes(number)).length;

function countByState(clients) {
  const counts = {};
  for (const state of clients.map(String)) counts[state] = (counts[state] ?? 0) + 1;
  return counts;
}

function explain(clients) {
  for (const client of clients.slice(0, 3)) {
    console.error(`${client}: of ${client.user.emitted} events, it has ${client.received}`, client.log.slice(-20));
  }
}

/** Waits until each client has all kept events, including a future one, which proves that its connection works. */
async function awaitReturn(clients) {
  const startedAt = Date.now();
  const away = new Set(clients);
  await Promise.allSettled(clients.map(async (client) => {
    const count = client.user.kept.length + 2; // one may be in flight
    const hasReturned = () => client.user.kept.length >= count && !countMissing(client) && client.isServed();
    await until("the client returns", hasReturned, RETURN_TIMEOUT_MS, RETRY_DELAY_MS);
    if (Date.now() - startedAt <= RETURN_TIMEOUT_MS) away.delete(client);
  }));
  explain([...away]);
  return { seconds: (Date.now() - startedAt) / 1000, away: countByState([...away]) };
}

// These users stay offline until the end, so no node has seen their sessions in use.
const offlineUsers = await createUsers("offline");
const users = await createUsers("online");
const clients = [];
for (const [index, user] of users.entries()) {
  clients.push(...connectDevices(user, index));
  await until(
    () => `all clients have subscribed: ${JSON.stringify(countByState(clients.filter((it) => !it.subscribed)))}`,
    () => clients.every((client) => client.subscribed),
    TIMEOUT_MS,
  ).finally(() => explain(clients.filter((client) => !client.subscribed)));
}

let running = true;
let notKept = 0;
const emitters = users.map(async (user, index) => {
  await sleep((EMIT_INTERVAL_MS * index) / USERS);
  for (; running; await sleep(EMIT_INTERVAL_MS)) {
    if ((await emit(user.userId, user.emitted)).kept) user.kept.push(user.emitted);
    else notKept++;
    user.emitted++;
  }
});
console.log("ready");

for await (const after of createInterface(process.stdin)) {
  console.log(JSON.stringify({ after, ...(await awaitReturn(clients)), notKept }));
  // After a crash or while all nodes stop, a node may say that it has not kept an event.
  notKept = 0;
}
running = false;
await Promise.all(emitters);
const returning = offlineUsers.map((user) => new SocketClient(clientUrl, user));
const everyone = [...clients, ...returning];
const isComplete = (client) => client.connected && !countMissing(client);
const isSettled = () => everyone.every((client) => isComplete(client) || client.errors.length);
// After a timeout, the report says what is missing.
await until("all clients have their events", isSettled, TIMEOUT_MS).catch(() => {});
explain(clients.filter((client) => client.notRecovered || countRepeated(client)));

console.log(
  JSON.stringify({
    emitted: sum(users, (user) => user.emitted),
    recovered: sum(clients, (client) => client.recovered),
    problems: {
      notKept,
      lost: sum(clients, countMissing),
      repeatedOrReordered: sum(clients, countRepeated),
      notRecovered: sum(clients, (client) => client.notRecovered),
      disconnected: sum(everyone, (client) => !client.connected),
      rejected: everyone.flatMap((client) => client.errors),
    },
  }),
);
process.exit(0);
