// The portfolio example in Chromium, while a replica set of three loses its primary and the node restarts.
// It is started as its README says under "With your own database and node".
// needs: long
import assert from "node:assert/strict";
import { once } from "node:events";
import { appendFileSync, readFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { MongoClient } from "mongodb";
import { newHost } from "../../clients/lib/addresses.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, createTempDir, Node, spawnChild } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { openBrowser } from "../../browser/chromium.mjs";
import { installExamples, TIMEOUT_MS, waitForTexts } from "./support.mjs";
import { placeOrder, submitLogin, waitForDatabaseState } from "./portfolio.mjs";

/** @typedef {{ host: string, child: import("node:child_process").ChildProcess, admin: import("mongodb").Db }} Member */

const MONGODB_PORT = "27117";

/** @returns {Promise<Member>} */
async function startMember() {
  const address = newHost();
  const args = "--replSet test --oplogSize 64 --wiredTigerCacheSizeGB 0.25 --nounixsocket".split(" ");
  args.push("--bind_ip", address, "--port", MONGODB_PORT, "--dbpath", createTempDir("mongod-"));
  const child = spawnChild(findTool("mongod/bin/mongod"), args, { stdio: "ignore" });
  const host = `${address}:${MONGODB_PORT}`;
  return { host, child, admin: (await MongoClient.connect(`mongodb://${host}/?directConnection=true`)).db("admin") };
}

/** @returns {Promise<{ members: Member[], uri: string }>} */
async function startReplicaSet() {
  const members = await Promise.all([startMember(), startMember(), startMember()]);
  const hosts = members.map(({ host }) => host);
  const [{ admin }] = members;
  await admin.command({ replSetInitiate: { _id: "test", members: hosts.map((host, _id) => ({ _id, host })) } });
  await until("the set has a primary and two secondaries", async () => {
    const status = await admin.command({ replSetGetStatus: 1 });
    return status.members.map(({ stateStr }) => stateStr).sort().join() === "PRIMARY,SECONDARY,SECONDARY";
  }, TIMEOUT_MS, 200);
  return { members, uri: `mongodb://${hosts}/portfolio?replicaSet=test` };
}

/** Kills the primary. Returns a function that allows the election. @param {Member[]} members */
async function killPrimary(members) {
  const { primary } = await members[0].admin.command({ hello: 1 });
  const secondaries = members.filter(({ host }) => host !== primary);
  const freeze = (seconds) => Promise.all(secondaries.map(({ admin }) => admin.command({ replSetFreeze: seconds })));
  await freeze(600);
  const { child } = members.find(({ host }) => host === primary);
  child.kill("SIGKILL");
  await once(child, "exit");
  return () => freeze(0);
}

/** @param {(cleanup: () => void) => void} defer @param {string} uri */
async function startApplication(defer, uri) {
  const directory = join(installExamples(), "portfolio");
  const config = readFileSync(join(directory, "tidings.toml"), "utf8");
  const node = new Node(defer, config, { hasFixedPorts: true, printsLog: true, env: { DATABASE_URL: uri } });
  const env = {
    PATH: process.env.PATH,
    PORT: "0",
    DATABASE_URL: uri,
    SESSION_SECRET: "the secret of this test",
    HOOK_SECRET: "choose-a-hook-secret",
    GATEWAY: node.url,
    TIDINGS_URL: node.privateUrl,
    TIDINGS_API_KEY: API_KEY,
  };
  const server = spawnChild("node", [join(directory, "server.mjs")], { env, stdio: ["ignore", "pipe", "inherit"] });
  const [, origin] = String(await once(server.stdout, "data")).match(/^Open (\S+)\/ /);
  node.env.TIDINGS_HTTP__ORIGINS = origin;
  const [hook] = readFileSync(join(directory, "README.md"), "utf8").match(/\[\[hooks\]\][^`]+/);
  appendFileSync(join(node.home, "tidings.toml"), hook.replace("http://127.0.0.1:3000", origin));
  const { code, stdout, stderr } = await node.run(["check"]);
  assert.equal(code, 0, stderr);
  assert.doesNotMatch(stdout + stderr, /whole documents/);
  await (await node.start()).waitUntilReady();
  return { node, server, origin };
}

/** Returns the symbols in several rounds of the backend's quotes. */
async function findQuotedSymbols(defer, node) {
  const tail = node.spawn(["tail"]);
  defer(() => tail.kill("SIGKILL"));
  let text = "";
  tail.stdout.on("data", (chunk) => (text += chunk));
  const symbols = () => text.match(/(?<=quote:)[A-Z]+(?=\W)/g) ?? [];
  await until("quotes are emitted", () => symbols().length >= 12, TIMEOUT_MS);
  return [...new Set(symbols())].sort();
}

check("the page shows what the database holds after a killed primary and a restarted node", async (defer) => {
  const { members, uri } = await startReplicaSet();
  const db = (await MongoClient.connect(uri)).db();
  const { node, server, origin } = await startApplication(defer, uri);
  const { context, closeBrowser } = await openBrowser();
  context.setDefaultTimeout(TIMEOUT_MS);
  const errors = [];
  context.on("weberror", (error) => errors.push(error.error()));
  try {
    const pages = [await context.newPage(), await context.newPage()];
    const [early, late] = pages;
    await early.goto(origin);
    await submitLogin(early, "Sign up");
    await placeOrder(early, "buy", 10, "AAPL");
    await waitForDatabaseState([early], db, 1);
    assert.deepEqual(await findQuotedSymbols(defer, node), ["AAPL", "MSFT", "NVDA"], "nobody watches TSLA");

    // The late page gets its session just before the primary dies, and subscribes while there is none.
    const json = await (await context.request.get(`${origin}/api/me`)).json();
    await late.route("**/api/me", (route) => route.fulfill({ json }), { times: 1 });
    await placeOrder(early, "buy", 2, "MSFT");
    const allowElection = await killPrimary(members);
    await placeOrder(early, "sell", 3, "AAPL");
    await late.goto(origin);
    await waitForTexts(late, "[role=status]", "retrying");
    await placeOrder(late, "sell", 1, "TSLA");
    await allowElection();
    await waitForDatabaseState(pages, db, 4);

    for (const [index, signal] of ["SIGTERM", "SIGKILL"].entries()) {
      await node.stop(signal);
      await waitForTexts(early, "[role=status]", "reconnecting");
      await placeOrder(early, "buy", 1, "NVDA");
      await waitForTexts(early, "#pending", "");
      await node.start();
      await waitForDatabaseState(pages, db, 5 + index);
    }

    await placeOrder(late, "sell", 7, "AAPL");
    await waitForDatabaseState(pages, db, 7);
    await late.dispatchEvent("#logout", "click");
    await early.waitForSelector("#login");
    assert.deepEqual(errors, []);
  } finally {
    await closeBrowser();
  }
  // A connection that stays busy must not keep the server from sending its last events.
  const headers = { "content-type": "application/json", expect: "100-continue" };
  await once(request(`${origin}/api/login`, { method: "POST", headers }).on("error", () => {}), "continue");
  server.kill();
  assert.deepEqual(await once(server, "exit"), [0, null]);
});

await runChecks({ deadlineMs: 400_000 });
