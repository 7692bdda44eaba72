// The manual's React example and the hooks of @tidings/client in Chromium, under StrictMode.
// needs: nodes=2
import assert from "node:assert/strict";
import { until } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { openBrowser } from "../../browser/chromium.mjs";
import { bundle, startBalancer, startSite } from "../../browser/site.mjs";

const TIMEOUT_MS = 30_000;

/** Components that mount late, share a room and change their parameters. */
const CHAT = `
  import { StrictMode, useState } from "react";
  import { createRoot } from "react-dom/client";
  import { connect } from "@tidings/client";
  import { usePresence, useSubscription } from "@tidings/client/react";
  import { NODE, token } from "./app.js";

  const client = connect(NODE, { auth: { token } });
  function Chat({ id, after }) {
    const [text, setText] = useState("");
    const onEvent = (_, piece) => setText((shown) => shown + piece);
    useSubscription(client, "chat", id && { id }, { last: 5, after, onEvent, onReset: () => setText("") });
    return <p>{text}</p>;
  }
  function Members({ channel, state }) {
    const { members, count, status } = usePresence(client, channel, {}, state);
    return <p>{status} {count} {members.map(({ user, claims, state }) => user + (claims?.mood ?? "") + (state ?? "")).join(" ")}</p>;
  }
  function Loaded({ id }) {
    const [text, setText] = useState("");
    const load = async () => ({ offset: await globalThis.readOffset(id), state: id + ":" });
    useSubscription(client, "chat", { id }, { load, onState: setText, onEvent: (_, piece) => setText((shown) => shown + piece) });
    return <p>{text}</p>;
  }
  globalThis.showLoaded = (id) => root.render(<StrictMode><Loaded id={id} /></StrictMode>);
  const root = createRoot(document.getElementById("root"));
  globalThis.showMembers = (channels, state) => root.render(<StrictMode>{channels.map((it, key) => <Members key={key} channel={it} state={state} />)}</StrictMode>);
  globalThis.show = (ids, after) => root.render(<StrictMode>{ids.map((id, key) => <Chat key={key} id={id} after={after} />)}</StrictMode>);`;

const site = await startSite();
const node = await startNode(atExit, `http.origins = ["${site.url}"]\n${JWT_CONFIG}`);
const chatNode = await startNode(
  atExit,
  `http.origins = ["${site.url}"]\nchannels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true }
channels.lobby = { rooms = ["lobby"], class = "live", presence = true, presence_state = true, presence_claims = ["mood"] }
channels.hall = { rooms = ["hall"], class = "live", presence = true, presence_claims = ["mood"], presence_interval = "200ms" }
${JWT_CONFIG}`,
);
const balancer = await startBalancer(node);
site.script = await bundle(
  docExample("react.md", "react"),
  `export const NODE = "${balancer.url}";
  export const getToken = async () => "${hs256({ sub: "ann" }).token}";
  export const loadTrades = () => window.loadTrades();`,
);

const { context, closeBrowser } = await openBrowser();
try {
  const page = await context.newPage();
  const [trades, errors] = [[{ orderId: "o-0" }], []];
  const execute = () => {
    trades.push({ orderId: `o-${trades.length}` });
    return node.api("POST", "/users/ann/trades/executed", trades.at(-1));
  };
  let loads = 0;
  // Each load overlaps with a trade, which the page therefore gets twice.
  await page.exposeFunction("loadTrades", () => execute().then(() => ++loads && trades));
  page.on("pageerror", (error) => errors.push(error));
  const waitForText = (selector, text) =>
    until(`${selector} shows ${text}`, async () => String(await page.locator(selector).allTextContents()) === text, TIMEOUT_MS);
  const waitForAllTrades = async () => {
    await waitForText("[role=status]", "live");
    await waitForText("li", String(trades.map(({ orderId }) => orderId)));
  };
  const goOffline = () => {
    balancer.switchTo(undefined);
    return waitForText("[role=status]", "reconnecting");
  };

  await page.goto(site.url);
  await waitForAllTrades();
  await node.api("POST", "/quotes/AAPL", { price: 190.5 });
  await node.api("POST", "/users/ann/portfolio", { cash: 1200 });
  await waitForText("#figures", "Cash 1200, AAPL 190.5");
  assert.equal((await node.api("GET", "/users/ann")).count, 1);

  await goOffline();
  for (let count = 0; count < 5; count++) await execute();
  balancer.switchTo(node);
  await waitForAllTrades();
  assert.deepEqual([trades.length, loads], [7, 1], "the five trades were recovered, not loaded");

  await goOffline();
  await node.api("POST", "/users/ann/disconnect");
  // Nothing from before may remain, because the user may have changed.
  trades[0] = { orderId: "other" };
  await execute();
  balancer.switchTo(node);
  await waitForAllTrades();
  assert.equal(loads, 2, "without a recovery, the page loads again");
  await node.api("POST", "/quotes/AAPL", { price: 191 });
  await waitForText("#figures", "Cash …, AAPL 191");

  await node.api("DELETE", "/users/ann/sessions");
  await waitForText("[role=status]", "logged out");
  await waitForText("li", "");

  site.script = await bundle(CHAT, `export const NODE = "${chatNode.url}", token = "${hs256({ sub: "ann" }).token}";`);
  await chatNode.emit("chat:tea", "a");
  await chatNode.emit("chat:coffee", "x");
  await page.reload();
  const showChats = async (ids, text, after) => {
    await page.evaluate((args) => globalThis.show(...args), [ids, after]);
    await waitForText("p", text);
  };
  await showChats(["tea"], "a");
  await showChats(["tea", "tea"], "a,a");
  await showChats(["coffee", "tea"], "x,a");
  await chatNode.emit("chat:tea", "b");
  await waitForText("p", "x,ab");
  await showChats([null, "tea"], ",ab");

  // Each navigation brings the offset of its own rendering. An earlier one is not used for another room.
  await showChats([], "");
  let upTo;
  for (const id of ["tea", "coffee"]) {
    ({ upTo } = await chatNode.api("GET", `/rooms/chat:${id}/history?order=newest&limit=1`));
    await chatNode.emit(`chat:${id}`, `+${id}`);
    await showChats([id], `+${id}`, upTo);
  }
  await showChats(["tea"], "ab+tea", upTo);

  await page.exposeFunction("readOffset", async (id) => {
    const { offset } = await chatNode.emit(`chat:${id}`, "loaded");
    await chatNode.emit(`chat:${id}`, "later");
    return offset;
  });
  for (const id of ["jam", "milk"]) {
    await page.evaluate((it) => globalThis.showLoaded(it), id);
    await waitForText("p", `${id}:later`);
  }

  await page.evaluate(() => globalThis.showMembers(["lobby", "hall"]));
  await waitForText("p", "live 1 ann,live 1 ann");
  const bob = await connectClient(chatNode, hs256({ sub: "bob", mood: "!" }));
  bob.emit("subscribe:lobby").emit("subscribe:hall");
  await waitForText("p", "live 2 ann bob!,live 2 ann bob!");
  await page.evaluate(() => globalThis.showMembers(["lobby", "hall", "hall"]));
  await waitForText("p", String(Array(3).fill("live 2 ann bob!")));
  bob.close();
  await waitForText("p", String(Array(3).fill("live 1 ann")));
  for (const state of ["?", "…", undefined]) {
    await page.evaluate((it) => globalThis.showMembers(["lobby"], it), state);
    await waitForText("p", `live 1 ann${state ?? ""}`);
  }
  assert.deepEqual(errors, []);
} finally {
  await closeBrowser();
}
process.exit();
