// Conflation per event name, and what `tidings check` says about a channel's settings.
// needs: nodes=3
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { Node, startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CHANNEL = `${JWT_CONFIG}[channels.board]\nrooms = ["board"]\n`;
const CONFLATED = `${CHANNEL}class = "conflated"\n`;
const PER_EVENT = `${CONFLATED}per_event = true\n`;

/** @type {(node: Node, values: Record<string, number>) => Promise<unknown>} */
const emitAll = (node, values) =>
  node.api("POST", "/emit/batch", Object.entries(values).map(([event, data]) => ({ room: "board", event, data })));

/** @param {Node} node */
async function openBoard(node) {
  const socket = await connectClient(node, hs256({ sub: "ann" }));
  /** @type {[string, number][]} */
  const events = [];
  socket.onAny((name, value) => events.push([name, value]));
  await subscribe(socket, "board");
  /** @param {Record<string, number>} values */
  const shows = (values) => until(JSON.stringify(values), () => isDeepStrictEqual(Object.fromEntries(events), values));
  return { events, shows };
}

check("each name has a value on every node, also after a drain", async (defer) => {
  const [first, second, third] = await startCluster(defer, 3, PER_EVENT);
  await emitAll(first, { cpu: 1, memory: 1 });
  await emitAll(second, { orders: 1, cpu: 2 });
  await first.stop("SIGTERM");
  const early = await openBoard(second);
  await early.shows({ cpu: 2, memory: 1, orders: 1 });
  assert.equal(early.events.length, 3);
  for (const value of [3, 4, 5]) await emitAll(third, { cpu: value, orders: value });
  const late = await openBoard(third);
  for (const board of [early, late]) await board.shows({ cpu: 5, memory: 1, orders: 5 });
  assert.equal(late.events.length, 3);
  assert.doesNotMatch(second.log + third.log, /another name/);
});

check("each name is conflated, and the number of names is limited", async (defer) => {
  const node = await startNode(defer, `${PER_EVENT}interval = "1m"`);
  const board = await openBoard(node);
  await emitAll(node, { cpu: 1 });
  await emitAll(node, { cpu: 2, memory: 1 });
  await board.shows({ cpu: 1, memory: 1 });
  const many = Object.fromEntries(Array.from({ length: 128 }, (_, index) => [`gauge${index}`, index]));
  await emitAll(node, many);
  for (let shard = 0; shard < 2; shard++) await (await openBoard(node)).shows(many);
  await until("the warning", () => /WARN.*too many event names/.test(node.log));
});

check("without per_event, a replaced name is logged", async (defer) => {
  const node = await startNode(defer, CONFLATED);
  await emitAll(node, { cpu: 1 });
  await emitAll(node, { cpu: 2, memory: 3 });
  await (await openBoard(node)).shows({ memory: 3 });
  await until("the warning", () => /WARN.*per_event.*memory replaced cpu in board/.test(node.log));
});

check("check explains a long window, and rejects a misplaced per_event", async (defer) => {
  /** @param {string} config */
  const outputFor = async (config) => Object.values(await new Node(defer, config).run(["check"])).join("\n");
  const recoverable = `${CHANNEL}class = "recoverable"\n`;
  assert.match(await outputFor(`${recoverable}window = "1h"`), /channels.board.window is 1h, but automatic recovery ends/);
  assert.doesNotMatch(await outputFor(`${recoverable}window = "2m"`), /channels.board.window/);
  assert.match(await outputFor(`${recoverable}per_event = true`), /needs class = "conflated"/);
  assert.match(await outputFor(`${PER_EVENT}[channels.other]\nrooms = ["board"]\nclass = "conflated"`), /only one class/);
});

await runChecks();
