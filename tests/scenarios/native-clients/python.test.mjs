// The Python client of docs/native-clients.md, run from the page's text with the real python-socketio.
// needs: nodes=3
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { allowAll, serveJson } from "../../clients/lib/json-server.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { createTempDir, spawnChild, startCluster, startNode } from "../../clients/lib/node.mjs";
import { nowSeconds } from "../../clients/lib/tokens.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { CHANNELS, CONFIG, serveBackend, User } from "./application.mjs";
import { CuttingProxy } from "./cutting-proxy.mjs";

/** The upgrade, the handshake, a CONNECT and three requests with their replies. Events add to these. */
const CONNECT_STEPS = 10;

/** Starts `count` clients, each behind its own proxy. `prepare` runs for each before it connects. */
async function startClients(defer, nodes, count, { prepare = () => {}, channels = CHANNELS } = {}) {
  const users = Array.from({ length: count }, (_, index) => new User(`user-${index}`, nodes));
  for (const [index, user] of users.entries()) {
    user.proxy = await CuttingProxy.start(defer, nodes);
    prepare(user, index);
  }
  const home = createTempDir("python-");
  const env = { EXAMPLE: join(home, "example.py"), FEEDS: join(home, "feeds.json"), BACKEND: await serveBackend(defer, users) };
  writeFileSync(env.EXAMPLE, docExample("native-clients.md", "native-python"));
  writeFileSync(env.FEEDS, JSON.stringify(users.map(({ name, proxy }) => ({ user: name, url: proxy.url, channels }))));
  const script = fileURLToPath(new URL("run_python_client.py", import.meta.url));
  const python = spawnChild(findTool("venv/bin/python"), ["-B", script], { env, stdio: ["ignore", "pipe", "inherit"] });
  defer(() => python.kill("SIGKILL"));
  createInterface(python.stdout).on("line", (line) => {
    const report = JSON.parse(line);
    users.find(({ name }) => name === report.user).record(report);
  });
  return users;
}

async function emitAndCatchUp(user) {
  await user.emit("orders");
  await user.emit("inbox");
  await user.catchUp();
}

/** Takes a client offline, and lets it miss an event on each channel. The later one is for its first channel. */
async function missEvents(user, nextConnection) {
  await user.catchUp();
  await emitAndCatchUp(user);
  user.proxy.isOffline = true;
  user.proxy.cut();
  await user.emit("inbox");
  await user.emit("orders");
  Object.assign(user.proxy, { plan: nextConnection, isOffline: false });
}

/** Waits for the cut of each user but the last, whose step must lie beyond the end of the reconnect. */
async function finishCuts(users) {
  await Promise.all(users.map(async (user, index) => {
    const isLast = index === users.length - 1;
    await (isLast ? user.catchUp() : until(`the cut at step ${index}`, () => user.proxy.hasCut, 30_000));
  }));
  await Promise.all(users.slice(0, -1).map(emitAndCatchUp));
  assert.equal(users.at(-1).proxy.hasCut, false, "a connect has more steps than the test cuts");
}

check("a cut at any step of the first connect ends in one reload", async (defer) => {
  const prepare = (user, cutAt) => (user.proxy.plan = { cutAt });
  const users = await startClients(defer, [await startNode(defer, CONFIG)], CONNECT_STEPS + 1, { prepare });
  await finishCuts(users);
  for (const user of users) assert.equal(user.reloads.length, 1, user.name);
});

check("a cut at any step of a recovery costs no event and no reload", async (defer) => {
  const users = await startClients(defer, [await startNode(defer, CONFIG)], CONNECT_STEPS + 3);
  await Promise.all(users.map((user, cutAt) => missEvents(user, { cutAt })));
  await finishCuts(users);
  for (const user of users) assert.equal(user.reloads.length, 1, user.name);
});

// With a damaged pid, the recovery fails and yet the old record survives, as it can when its slot is unavailable. The
// new socket's offset lies beyond the missed events, so it must never be presented with the old pid.
check("a cut at any step of a failed recovery hides no missed event", async (defer) => {
  const users = await startClients(defer, [await startNode(defer, CONFIG)], CONNECT_STEPS + 2);
  await Promise.all(users.map((user, cutAt) => {
    const beforeSend = async (text) => {
      if (text.includes("tidings:recovery")) {
        await user.emit("user");
        await until("the event precedes the request", () => user.received.user.length > 0 || user.proxy.hasCut);
      }
      return text.replace(/"pid":"../, '"pid":"--');
    };
    return missEvents(user, { cutAt, beforeSend });
  }));
  await finishCuts(users);
  assert.equal(users.at(-1).reloads.length, 2);
});

check("a client recovers at another node after its own has crashed", async (defer) => {
  const nodes = await startCluster(defer, 3, CONFIG, { env: { TIDINGS_CLUSTER__REQUIRE_QUORUM: "true" } });
  const users = await startClients(defer, nodes, 4);
  await Promise.all(users.map((user) => user.catchUp().then(() => emitAndCatchUp(user))));
  const emitting = Promise.all(users.map(async (user) => {
    for (let round = 0; round < 20; round++) await Promise.all([user.emit("orders"), user.emit("inbox")]);
  }));
  await users[0].proxy.node.stop("SIGKILL");
  await emitting;
  await Promise.all(users.map(emitAndCatchUp));
  for (const user of users) assert.equal(user.reloads.length, 1, user.name);
});

check("a client returns with a fresh token when its token has expired", async (defer) => {
  const prepare = (user) => Object.defineProperty(user, "claims", { get: () => ({ exp: Math.ceil(nowSeconds()) + 3 }) });
  const [user] = await startClients(defer, [await startNode(defer, CONFIG)], 1, { prepare });
  await user.catchUp();
  await until("it asks for another token", () => user.tokenCount > 1, 30_000);
  await emitAndCatchUp(user);
  assert.deepEqual([user.reloads.length, user.stopReason], [1, undefined]);
});

check("a client retries a subscription, and reloads only once it has succeeded", async (defer) => {
  let calls = 0;
  const url = await serveJson(defer, (_, body) => [++calls === 1 ? 503 : 200, allowAll(body)]);
  const hook = `[[hooks]]\nurl = "${url}"\nevents = ["subscribe:inbox"]\nsecret = "what both sides know"\n`;
  const [user] = await startClients(defer, [await startNode(defer, CONFIG + hook)], 1);
  await user.catchUp();
  assert.equal(calls, 2);
  await emitAndCatchUp(user);
});

check("a client stops, and says why, when it is refused or disconnected", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const prepare = (user, index) => (user.claims = index === 0 ? { exp: 1 } : {});
  const [refused, disconnected] = await startClients(defer, [node], 2, { prepare });
  await disconnected.catchUp();
  await node.api("DELETE", `/users/${disconnected.name}/sessions`);
  const [mistaken] = await startClients(defer, [node], 1, { channels: { unknown: {} } });
  await until("all stop", () => [refused, disconnected, mistaken].every((user) => user.stopReason), 30_000);
  assert.equal(refused.stopReason.data.code, "expired_token");
  assert.equal(disconnected.stopReason, "server disconnect");
  assert.deepEqual([mistaken.stopReason.code, mistaken.reloads], ["unknown_event", []]);
});

await runChecks({ deadlineMs: 120_000 });
