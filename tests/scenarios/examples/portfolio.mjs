// Part of applications.test.mjs: the portfolio example, whose page must show what its database holds.
import assert from "node:assert/strict";
import { MongoClient } from "mongodb";
import { until } from "../../clients/lib/check.mjs";
import { TIMEOUT_MS, waitForTexts } from "./support.mjs";

/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page @param {"Log in" | "Sign up"} button @param {string} [password] */
export async function submitLogin(page, button, password = "a long password") {
  await page.getByLabel("Name").fill("ann");
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: button }).dispatchEvent("click");
}

/** @param {Page} page @param {"buy" | "sell"} side @param {number} quantity @param {string} symbol */
export async function placeOrder(page, side, quantity, symbol) {
  await page.selectOption("#symbol", symbol);
  await page.fill("#quantity", String(quantity));
  await page.dispatchEvent(`[value=${side}]`, "click");
}

/**
 * Waits until all orders are answered, and the pages show the documents of the only user.
 * @param {Page[]} pages @param {import("mongodb").Db} db @param {number} tradeCount
 */
export async function waitForDatabaseState(pages, db, tradeCount) {
  for (const page of pages) await waitForTexts(page, "[role=status], #pending", "live", "");
  const trades = await db.collection("trades").find().sort({ _id: -1 }).toArray();
  assert.equal(trades.length, tradeCount);
  const { cashCents, positions } = await db.collection("portfolios").findOne();
  const { symbols } = await db.collection("watchlists").findOne();
  const cost = (it) => (it.status === "executed" ? it.quantity * it.priceCents * (it.side === "buy" ? 1 : -1) : 0);
  assert.equal(cashCents, trades.reduce((cash, trade) => cash - cost(trade), 1_000_000));

  const dollars = (cents) => `$${(cents / 100).toLocaleString("en", { minimumFractionDigits: 2 })}`;
  const cells = trades.flatMap(({ side, quantity, symbol, reason, priceCents }) => [
    `${side} ${quantity} ${symbol}`,
    reason ? `failed: ${reason}` : `at ${dollars(priceCents)}`,
  ]);
  for (const page of pages) {
    await waitForTexts(page, "[role=status], [role=alert], #cash", "live", "", dollars(cashCents));
    await waitForTexts(page, "#positions li", ...positions.map(({ symbol, quantity }) => symbol + quantity).sort());
    await waitForTexts(page, "#trades span", ...cells);
    await waitForTexts(page, "#quotes span:first-child", ...symbols);
  }
}

/** @param {import("./applications.test.mjs").Example} example */
export async function portfolio({ open, log }) {
  const mongo = await MongoClient.connect(log.match(/^Started MongoDB at (.+)/m)[1]);
  try {
    const first = await open("/", "logged out");
    const received = recordPackets(first);
    await submitLogin(first, "Sign up");
    await waitForDatabaseState([first], mongo.db(), 0);

    await first.route("**/orders", (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await placeOrder(first, "buy", 10, "AAPL");
    await waitForDatabaseState([first], mongo.db(), 1);
    const second = await open();
    await placeOrder(second, "sell", 4, "AAPL");
    await placeOrder(second, "buy", 1000, "MSFT");
    await placeOrder(second, "buy", 5, "NVDA");
    await second.selectOption("#symbol", "TSLA");
    await second.dispatchEvent("#ask", "click");
    await waitForDatabaseState([first, second], mongo.db(), 4);
    await waitForTexts(first, "#positions li", "AAPL6", "NVDA5");
    await first.locator("#quote", { hasText: "TSLA $" }).waitFor();

    await second.dispatchEvent("#logout", "click");
    await first.waitForSelector("#login");
    await second.close();
    await submitLogin(first, "Log in", "not the password");
    await waitForTexts(first, "[role=alert]", "Wrong name or password.");
    await submitLogin(first, "Log in");
    await waitForDatabaseState([first], mongo.db(), 4);
    await until("the snapshot is recorded", () => /"snapshot":\[\{/.test(received.join()), TIMEOUT_MS);
    assert.doesNotMatch(received.join(), /"(userId|orderId)"/, "clients get only the listed fields");

    const post = (path, body) => {
      const options = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
      return first.evaluate(async (args) => (await fetch(...args)).status, [`/api${path}`, options]);
    };
    const order = { orderId: "late", userId: "the previous user", side: "buy", symbol: "AAPL", quantity: 1 };
    assert.equal(await post("/orders", order), 403);
    await mongo.db().collection("users").updateOne({}, { $set: { banned: true } });
    await first.goto(new URL("/api.js", first.url()).href); // the dashboard would reload when its session ends
    assert.equal(await post("/orders", order), 401);
    assert.equal(await post("/login", { username: "ann", password: "a long password" }), 401);
    await first.goto(new URL("/", first.url()).href);
    await first.waitForSelector("#login");
  } finally {
    await mongo.close();
  }
}

/** Collects what the page receives from the node, over either transport. @param {Page} page @returns {string[]} */
function recordPackets(page) {
  const packets = [];
  page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => packets.push(payload)));
  page.on("response", async (response) => {
    if (response.url().includes("/socket.io/")) packets.push(await response.text().catch(() => ""));
  });
  return packets;
}
