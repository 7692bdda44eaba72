// Libraries for pages resume a stream that is cut within an event.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { fetchEventSource } from "@microsoft/fetch-event-source";
import polyfill from "event-source-polyfill";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { Reader } from "./readers.mjs";

const PATH = "/events?subscribe=chat&chat.id=tea";
const CUT_EVENT = "in transit";

Object.assign(globalThis, { window: globalThis, document: new EventTarget() });

/** Starts a proxy that ends one response within `CUT_EVENT`, after `cutAt(text)` characters of it. */
async function startCuttingProxy(defer, node, cutAt) {
  let hasCut = false;
  const server = createServer(({ url, headers }, response) => get(node.url + url, { headers }, (upstream) => {
    response.writeHead(upstream.statusCode, upstream.headers);
    let rest = "";
    upstream.on("data", (chunk) => {
      const events = (rest + chunk).split("\n\n");
      rest = events.pop();
      for (const text of events.map((it) => `${it}\n\n`)) {
        if (!hasCut && text.includes(CUT_EVENT)) {
          hasCut = true;
          upstream.removeAllListeners("data").destroy();
          return response.end(text.slice(0, cutAt(text)));
        }
        response.write(text);
      }
    });
  }).on("error", () => response.destroy()));
  defer(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** `read(defer, url, token)` starts a reader, and returns a function that lists the names of its events. */
function checkCut(name, cutAt, read) {
  check(name, async (defer) => {
    const node = await startNode(defer, docExample("sse.md", "sse-settings"));
    const listNames = await read(defer, await startCuttingProxy(defer, node, cutAt), (await node.session("ann")).sessionID);
    await until("the stream opens", () => listNames().length, 30_000);
    const names = ["before", CUT_EVENT, "after"];
    for (const event of names) await node.emit("chat:tea", 0, event);
    await until("the last event", () => listNames().includes("after"), 20_000);
    assert.deepEqual(listNames().slice(1).filter((it) => it !== "connect" && it !== "ping"), names);
  });
}

const withinData = (text) => text.indexOf(CUT_EVENT);
const beforeEmptyLine = (text) => text.length - 1;

checkCut("fetch-event-source resumes with its own id", withinData, (defer, url, token) => {
  const [names, stop] = [[], new AbortController()];
  defer(() => stop.abort());
  fetchEventSource(url + PATH, {
    signal: stop.signal,
    headers: { authorization: `Bearer ${token}` },
    onmessage: ({ data }) => names.push(JSON.parse(data).event),
    onclose() {
      throw new Error("reconnect");
    },
  });
  return () => names;
});

checkCut("the guide's fetch-event-source survives a cut after the id", beforeEmptyLine, async (defer, url, token) => {
  const reader = await new Reader(defer, "fetch-in-node", token).listen();
  reader.start(url);
  return () => reader.calls.map(([name]) => name);
});

checkCut("event-source-polyfill resumes with its default options", beforeEmptyLine, (defer, url, token) => {
  const names = [];
  const source = new polyfill.EventSourcePolyfill(url + PATH, { headers: { authorization: `Bearer ${token}` } });
  defer(() => source.close());
  source.onmessage = ({ data }) => names.push(JSON.parse(data).event);
  return () => names;
});

await runChecks();
