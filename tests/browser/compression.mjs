// Checks compressed polls and WebSocket messages in headless Chromium, which compresses everything that it sends.
//
//   node tests/browser/compression.mjs URL
import assert from "node:assert/strict";
import { emit } from "../clients/lib/api.mjs";
import { openBrowser } from "./chromium.mjs";

const [url] = process.argv.slice(2);
const CLIENT = new URL("../node_modules/socket.io-client/dist/socket.io.js", import.meta.url).pathname;
const rows = Array.from({ length: 5000 }, (_, id) => ({ id, name: `sensör ${id}` }));

const { context, closeBrowser } = await openBrowser();
const page = await context.newPage();
await page.goto(`${url}/health`);
await page.addScriptTag({ path: CLIENT });

/** Connects and subscribes in the page. Returns the extensions of its WebSocket. */
async function subscribe(transports) {
  const socket = globalThis.io({ transports, forceNew: true, reconnection: false });
  if (transports.length > 1) await new Promise((resolve) => socket.io.engine.once("upgrade", resolve));
  globalThis.received = new Promise((resolve) => socket.once("rows", resolve));
  await socket.emitWithAck("subscribe:news", { topic: "browser" });
  return socket.io.engine.transport.ws?.extensions;
}

async function receiveRows() {
  await emit({ room: "news:browser", event: "rows", data: rows });
  assert.deepEqual(await page.evaluate(() => globalThis.received), rows);
}

await page.evaluate(subscribe, ["polling"]);
const gzipped = page.waitForResponse((response) => response.headers()["content-encoding"] === "gzip");
await Promise.all([gzipped, receiveRows()]);

for (const transports of [["websocket"], ["polling", "websocket"]]) {
  assert.match(await page.evaluate(subscribe, transports), /^permessage-deflate/);
  await receiveRows();
}
await closeBrowser();
