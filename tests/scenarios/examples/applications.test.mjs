// The applications in docs/examples, each started by its command, in Chromium.
// `--only` selects an example, and SCREENSHOTS is a directory for a picture of each.
// needs: cores=1, nodes=3
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { generatePrimes } from "../../../docs/examples/answer/primes.mjs";
import { until } from "../../clients/lib/check.mjs";
import { spawnChild } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { openBrowser } from "../../browser/chromium.mjs";
import { installExamples, TIMEOUT_MS, waitForTexts } from "./support.mjs";
import { portfolio } from "./portfolio.mjs";

/** @typedef {import("playwright-core").Page} Page */
/**
 * @typedef {object} Example
 * @property {(path?: string, status?: string) => Promise<Page>} open
 * @property {import("node:stream").Writable} stdin
 * @property {string} log The output of its start.
 */

const COPY = installExamples();

// Pauses at each count of pieces from standard input, so that the answer cannot outrun a slow browser.
const GATED_PRIMES = `
  import { createInterface } from "node:readline";
  import { generatePrimes as original } from "./original-primes.mjs";
  const limits = createInterface(process.stdin)[Symbol.asyncIterator]();
  export async function* generatePrimes() {
    let [count, limit] = [0, 0];
    for await (const piece of original(1)) {
      if (count++ === limit) limit = Number((await limits.next()).value);
      yield piece;
    }
  }`;

/** @param {Example} example */
async function chat({ open }) {
  const send = async (page, text) => {
    await page.fill("input", text);
    await page.press("input", "Enter");
  };
  const ann = await open();
  await send(ann, "Tea at <b>four</b>?");
  await waitForTexts(ann, "li p", "Tea at <b>four</b>?");
  const bob = await open("/?user=bob");
  for (const page of [ann, bob]) await waitForTexts(page, "#online", "ann, bob");
  await until("ann sees bob typing", async () => {
    await bob.press("input", "a");
    return (await ann.textContent("#typing")).includes("bob is typing");
  }, TIMEOUT_MS);
  await send(bob, "I'll bring scones.");
  // A headless tab is never hidden.
  const setHidden = (value) => Object.defineProperty(document, "hidden", { value, configurable: true }).dispatchEvent(new Event("visibilitychange"));
  await bob.evaluate(setHidden, true);
  await waitForTexts(ann, "#online", "ann, bob (away)");
  await ann.reload();
  await waitForTexts(ann, "#online", "ann, bob (away)");
  for (const page of [ann, bob]) {
    await waitForTexts(page, "li b, li p", "ann", "Tea at <b>four</b>?", "bob", "I'll bring scones.");
  }
  await until("the form is reset", async () => (await bob.inputValue("input")) === "", TIMEOUT_MS);
  await send(bob, " ");
  await waitForTexts(bob, "[role=alert]", "A message has 1 to 500 characters.");
  await chatThroughKilledNode([ann, bob], send);
  await waitForTexts(ann, "#online", "ann, bob (away)");
  await bob.evaluate(setHidden, false);
  await waitForTexts(ann, "#online", "ann, bob");
  await bob.close();
  await chatOverLossyLink(ann, send);
  await waitForTexts(ann, "#online", "ann");
}

async function chatThroughKilledNode(pages, send) {
  const earlier = await pages[0].locator("li p").allTextContents();
  const reconnected = Promise.any(pages.map((page) => page.waitForEvent("websocket")));
  await Promise.all([pages[1].waitForResponse("**/kill"), pages[1].click("#kill")]);
  for (const [index, page] of pages.entries()) {
    await send(page, `Still here ${index}`);
    earlier.push(`Still here ${index}`);
    for (const reader of pages) await waitForTexts(reader, "li p", ...earlier);
  }
  await reconnected;
}

/** Cuts the connection once ahead of a message, and once ahead of an acknowledgement. */
async function chatOverLossyLink(page, send) {
  const earlier = await page.locator("li p").allTextContents();
  const attempts = [];
  await page.routeWebSocket(/socket\.io/, (client) => {
    const server = client.connectToServer();
    const cut = () => Promise.all([client.close(), server.close()]);
    let lostAck;
    client.onMessage((packet) => {
      const [, ackId, message] = packet.match(/^42(\d+)\["say",(.*)\]$/) ?? [];
      const attempt = message && attempts.push(JSON.parse(message).text);
      if (attempt === 2) lostAck = `43${ackId}[`;
      return attempt === 1 ? cut() : server.send(packet);
    });
    server.onMessage((packet) => (lostAck && packet.startsWith(lostAck) ? cut() : client.send(packet)));
  });
  await page.reload();
  for (const text of ["Milk?", "Sugar?"]) await send(page, text);
  await waitForTexts(page, "li p, #pending div", ...earlier, "Milk?", "Sugar?");
  assert.deepEqual(attempts, ["Milk?", "Milk?", "Milk?", "Sugar?"]);
}

/** @param {Example} example */
async function notifications({ open }) {
  const [closed, bob] = [await open(), await open("/?user=bob")];
  await Promise.all([closed.waitForResponse("**/exports"), closed.click("#export")]);
  await closed.close();
  await bob.click("#export");
  // Reports finish in order, so ann's has been sent by now, and not to bob.
  await waitForTexts(bob, "li p", "Report 2 is ready.");
  const [first, second] = [await open(), await open()];
  for (const tab of [first, second]) await waitForTexts(tab, "#unread, li p", "1", "Report 1 is ready.");
  await first.click("#read");
  await waitForTexts(second, "#unread", "0");
  await first.reload();
  await waitForTexts(first, "#unread, li p", "0", "Report 1 is ready.");
  await waitForTexts(bob, "#unread", "1");

  await bob.evaluate(() => {
    for (let nth = 0; nth < 105; nth++) document.querySelector("#export").click();
  });
  await bob.getByText("Report 107 is ready.").waitFor();
  const late = await open("/?user=bob");
  for (const tab of [bob, late]) await waitForTexts(tab, "#unread, li:first-child p", "99+", "Report 107 is ready.");
  assert.equal(await late.textContent("#inbox"), await bob.textContent("#inbox"));
}

/** @param {Example} example */
async function answer({ open, stdin }) {
  const first = await open();
  /** Lets the answer continue up to `limit` pieces, and returns once the first tab has `count`. */
  const stream = (count, limit) => {
    stdin.write(`${limit}\n`);
    const hasPieces = (count) => parseInt(document.querySelector("#progress")?.textContent) >= count;
    return first.waitForFunction(hasPieces, count, { polling: 50 });
  };
  await first.click("#ask");
  await stream(200, 600);
  await first.waitForURL(/chat=/);
  await first.reload();
  await stream(601, 1100);
  const second = await open(first.url());
  const otherAnswer = await open(first.url().replace("user=ann", "user=bob"));

  const tabs = [first, second];
  let reconnects = 0;
  for (const tab of tabs) tab.on("websocket", () => reconnects++);
  await stream(1101, 1200);
  await waitForTexts(second, "#progress", "1200 primes…");
  await waitForTexts(otherAnswer, "#root [role=alert], #answer", "This answer does not exist, or belongs to another user.", "");
  await otherAnswer.close();

  await stream(1201, 1800);
  await first.dispatchEvent("#kill", "click");
  await until("a tab has lost its node", () => reconnects > 0, TIMEOUT_MS);
  tabs.push(await open(first.url()));
  stdin.write("2000\n");

  const pieces = [];
  for await (const piece of generatePrimes(0)) pieces.push(piece);
  assert.equal(new Set(pieces).size, 2000);
  for (const tab of tabs) {
    await waitForTexts(tab, "#progress", "2000 primes, done");
    assert.equal(await tab.textContent("#answer"), pieces.join(""));
  }

  await first.click("#ask");
  await waitForTexts(first, "#answer", "");
  await stream(300, 300);
  await second.reload();
  await waitForTexts(second, "#progress", "300 primes…");
  await second.click("#stop");
  for (const tab of [first, second]) await waitForTexts(tab, "#progress", "300 primes, stopped");
}

/** @param {Example} example */
async function dashboard({ open }) {
  const first = await open();
  await waitForTexts(first, "#orders, #revenue", "0", "0");
  await first.click("#sale");
  await waitForTexts(first, "#orders, #revenue", "1,000", "25,000");
  await first.waitForSelector("#load > :nth-child(3)");
  const second = await open();
  await waitForTexts(second, "#orders, #revenue", "1,000", "25,000");
  const showSameChart = async () => {
    const [early, late] = await Promise.all([first, second].map((page) => page.innerHTML("#load")));
    return early === late;
  };
  // Live samples alone would take 20 s to make the charts equal.
  await until("the late page has the earlier samples", showSameChart, 15_000);
}

/**
 * Starts the example that `scenario` is named after, runs the scenario, and stops the example.
 * @param {import("playwright-core").BrowserContext} context
 * @param {(example: Example) => Promise<void>} scenario
 */
async function test(context, scenario) {
  const env = { ...process.env, PORT: "0", TMPDIR: process.env.TIDINGS_SUITE, MONGOD: findTool("mongod/bin/mongod") };
  // SIGTERM lets the example stop its nodes. `sh` is needed where the copy is on a noexec mount.
  const child = spawnChild("sh", [join(COPY, "run"), scenario.name], { env, killSignal: "SIGTERM" });
  const closed = once(child, "close");
  let log = "";
  for (const output of [child.stdout, child.stderr]) output.on("data", (chunk) => (log += chunk));
  const [pages, errors] = [[], []];
  try {
    const url = await until("the example prints its URL", () => {
      assert.equal(child.exitCode, null);
      return log.match(/^Open (\S+) /m)?.[1];
    }, TIMEOUT_MS);
    const open = async (path = "/", status = "live") => {
      const page = await context.newPage();
      pages.push(page.on("pageerror", (error) => errors.push(error)));
      await page.goto(new URL(path, url).href);
      await waitForTexts(page, "[role=status]", status);
      return page;
    };
    await scenario({ open, stdin: child.stdin, log });
    assert.deepEqual(errors, []);
    const remaining = pages.filter((page) => !page.isClosed());
    for (const page of remaining) assert.equal(await page.textContent("[role=alert]"), "");
    const { SCREENSHOTS } = process.env;
    if (SCREENSHOTS) await remaining[0].screenshot({ path: join(SCREENSHOTS, `example-${scenario.name}.png`) });
  } catch (error) {
    console.error(log);
    throw error;
  } finally {
    for (const page of pages) await page.close();
    child.kill();
    // The nodes share the example's output, so this also waits for their exit.
    await closed;
  }
  for (const [, directory] of log.matchAll(/--data-dir (.+)/g)) assert.ok(!existsSync(directory));
  console.log(`ok      ${scenario.name}`);
}

renameSync(join(COPY, "answer/primes.mjs"), join(COPY, "answer/original-primes.mjs"));
writeFileSync(join(COPY, "answer/primes.mjs"), GATED_PRIMES);
const { context, closeBrowser } = await openBrowser();
context.setDefaultTimeout(TIMEOUT_MS);
try {
  const examples = [chat, notifications, answer, dashboard, portfolio].filter(({ name }) => name.includes(process.env.ONLY ?? ""));
  assert.ok(examples.length > 0, `no example matches ${process.env.ONLY}`);
  for (const example of examples) await test(context, example);
} finally {
  await closeBrowser();
}
