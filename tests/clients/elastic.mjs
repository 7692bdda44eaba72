// Clients with sessions and a backend with numbered emits, behind a balancer whose nodes change:
//   node elastic.mjs CLIENTS URL,API URL,API …
// (TIDINGS_API_KEY in the environment). Prints SUBSCRIBED once events flow. A line
// "NODES URL,API …" on standard input replaces the balancer's nodes. After the line "END" it prints
// RESULT with counts in JSON.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Balancer } from "./elastic/balancer.mjs";
import { User } from "./elastic/user.mjs";
import { until } from "./lib/check.mjs";

const SETTLE_TIMEOUT_MS = 60_000;
const POLL_INTERVAL_MS = 100;

const [count, ...nodes] = process.argv.slice(2);
const balancer = new Balancer(nodes);
const create = (prefix) =>
  Promise.all(Array.from({ length: Number(count) }, (_, n) => User.create(prefix + n, balancer)));
const users = await create("active");
// These have a session from the start, and connect only at the end.
const absent = await create("absent");

users.forEach((user) => user.connect());
await until("all clients have subscribed", () => users.every((user) => user.isSubscribed), SETTLE_TIMEOUT_MS);
let isRunning = true;
const emitters = users.map(async (user) => {
  for (await sleep(Math.random() * 500); isRunning; await sleep(500)) await user.emit();
});
console.log("SUBSCRIBED");

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...args] = line.split(" ");
  if (command === "END") break;
  balancer.replace(args);
}
isRunning = false;
await Promise.all(emitters);

// Once all are back, one more event for each shows that emits are kept and delivered.
absent.forEach((user) => user.connect());
const all = [...users, ...absent];
const deliversToAll = async () => {
  if (!all.every((user) => user.isSubscribed)) return false;
  await Promise.all(all.map((user) => user.emit()));
  await sleep(500);
  return all.every((user) => user.hasLastKeptEvent);
};
const isSettled = await until("all clients get an event", deliversToAll, SETTLE_TIMEOUT_MS, POLL_INTERVAL_MS).catch((error) => {
  // A timeout is part of the result.
  if (error.code !== "ERR_ASSERTION") throw error;
  return false;
});

const result = { isSettled };
for (const user of all) {
  for (const [key, value] of Object.entries(await user.audit())) {
    result[key] = (result[key] ?? 0) + value;
  }
}
console.log(`RESULT ${JSON.stringify(result)}`);
process.exitCode = all.some((user) => user.hasFailed) ? 1 : 0;
all.forEach((user) => user.socket.off().close());
process.stdin.destroy();
