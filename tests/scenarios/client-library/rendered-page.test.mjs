// @tidings/client in a server-rendered page: `after`, and the files for pages without a bundler.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { openBrowser } from "../../browser/chromium.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";

const DIST = `${folder}/node_modules/@tidings/client/dist`;
const { connect } = await import(`${DIST}/index.js`);

const node = await startNode(atExit, `http.origins = ["*"]
[channels.chat]
rooms = ["chat:{id}"]
open = true
class = "recoverable"
history = true
max_entries = 3`);

const say = (id, text) => node.emit(`chat:${id}`, text);
const readOffset = async (id) => (await node.api("GET", `/rooms/chat:${id}/history?order=newest&limit=1`)).upTo;

/** Subscribes, and returns the list of events, resets and starts. */
async function subscribe(defer, id, options) {
  const client = connect(node.url, { auth: await node.session(id), transports: ["websocket"] });
  defer(client.close);
  const calls = [];
  const handlers = { onEvent: (_, text) => calls.push(text), onReset: () => calls.push("reset"), onSubscribed: () => calls.push("start") };
  client.subscribe("chat", { id }, { ...handlers, ...options });
  await until("it starts", () => calls.includes("start"));
  return { client, calls };
}

for (const rendered of [[], ["shown"]]) {
  check(`after delivers what followed a page with ${rendered.length} events, and only at the first start`, async (defer) => {
    const id = `page${rendered.length}`;
    for (const text of rendered) await say(id, text);
    const after = await readOffset(id);
    await say(id, "between");
    const { client, calls } = await subscribe(defer, id, { after });
    await node.api("POST", `/sockets/${client.socket.id}/disconnect`, {});
    await until("it is logged out", () => client.status === "logged out");
    await client.refresh();
    await until("it starts again", () => calls.at(-1) === "start");
    assert.deepEqual(calls.filter((it, index) => it !== calls[index - 1]), ["between", "start", "reset", "start"]);
  });
}

check("a page that is older than the history is reset, and starts as without after", async (defer) => {
  const after = await readOffset("old");
  for (const text of ["a", "b", "c", "d", "e"]) await say("old", text);
  await until("the room is trimmed", async () => (await node.api("GET", "/rooms/chat:old/history")).events.length === 3);
  assert.deepEqual((await subscribe(defer, "old", { after, last: 2 })).calls, ["reset", "d", "e", "start"]);
});

const PAGES = {
  "tidings-client.min.js": (script) => `<script src="/client"></script><script>const { connect } = Tidings; ${script}</script>`,
  "tidings-client.min.mjs": (script) => `<script type="importmap">{"imports": {"@tidings/client": "/client"}}</script>
    <script type="module">import { connect } from "@tidings/client"; ${script}</script>`,
};

check("each single file runs in Chromium, has its licences, and warns of an unknown option", async (defer) => {
  const { context, closeBrowser } = await openBrowser();
  try {
    for (const [index, [file, render]] of Object.entries(PAGES).entries()) {
      const [code, id] = [readFileSync(`${DIST}/${file}`, "utf8"), `browser${index}`];
      assert.match(code.slice(0, code.indexOf("*/")), /^socket\.io-client \S+\s+.*MIT License[^]*Permission is hereby granted/m);
      const options = JSON.stringify({ after: await readOffset(id), offset: 1 });
      await say(id, "between");
      const html = render(`connect("${node.url}", { auth: ${JSON.stringify(await node.session(id))} })
        .subscribe("chat", { id: "${id}" }, { ...${options}, onEvent: (_, text) => (document.title = text) });`);
      const type = (it) => ({ "content-type": `text/${it}` });
      const url = await serveJson(defer, ({ url }) => (url === "/client" ? [200, code, type("javascript")] : [200, html, type("html")]));
      const [page, warnings] = [await context.newPage(), []];
      page.on("console", (message) => warnings.push(message.text()));
      await page.goto(url);
      await until("the page has the event", async () => (await page.title()) === "between");
      assert.match(warnings.join(), /unknown option "offset"/);
    }
  } finally {
    await closeBrowser();
  }
});

await runChecks();
