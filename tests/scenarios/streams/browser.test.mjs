// Two tabs in Chromium read answers from three nodes, through a reload, a killed node, a stop and a killed writer.
// needs: long, nodes=3
import assert from "node:assert/strict";
import { until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";
import { openBrowser } from "../../browser/chromium.mjs";
import { bundle, startBalancer, startSite } from "../../browser/site.mjs";
import { apiOf, CONFIG, startWriter, TIMEOUT_MS, tokens } from "./support.mjs";

const nodes = await startCluster(atExit, 3, CONFIG);
const [site, balancers] = [await startSite(), await Promise.all(nodes.slice(0, 2).map(startBalancer))];
site.script = await bundle(`import { connect } from "@tidings/client";
  const client = connect(new URLSearchParams(location.search).get("node"), { getToken: () => "${hs256({ sub: "ann" }).token}" });
  for (const id of ["whole", "stopped", "killed"]) {
    const output = document.body.appendChild(Object.assign(document.createElement("pre"), { id, hidden: true }));
    const read = async () => { ${docExample("streams.md", "stream-reader")} };
    read().then(() => (output.title = "finished"), ({ code }) => (output.title = code));
  }`);

const urls = nodes.map((it) => it.privateUrl);
const write = (language, id, ...steps) => startWriter(atExit, language, urls, `answer:ann:${id}`, ["print", "started"], ...steps);
const whole = write("JavaScript", "whole", ["tokens", [0, 3000]], ["gate"], ["tokens", [3000, 6000], 1], ["gate"], ["tokens", [6000, 10_000], 1]);
const stopped = write("asyncio", "stopped", ["tokens", [0, 5]], ["hang"]);
const killed = write("Python", "killed", ["tokens", [0, 5]], ["hang"]);
for (const writer of [whole, stopped, killed]) await writer.printed("started");

const { context, closeBrowser } = await openBrowser();
try {
  const tabs = [await context.newPage(), await context.newPage()];
  for (const [index, tab] of tabs.entries()) await tab.goto(`${site.url}/?node=${balancers[index].url}`);
  const has = (tab, count) => until(`${count} tokens`, async () => (await tab.textContent("#whole")).length >= 5 * count, TIMEOUT_MS);
  async function assertEnd(id, outcome, count) {
    for (const tab of tabs) {
      assert.equal(await until(`${id} ends`, () => tab.getAttribute(`#${id}`, "title"), TIMEOUT_MS, 200), outcome);
      assert.equal(await tab.textContent(`#${id}`), tokens(count).join(""));
    }
  }

  await has(tabs[0], 3000);
  whole.proceed();
  await tabs[0].reload();
  await has(tabs[0], 6000);
  whole.proceed();
  await has(tabs[1], 6100);
  // This node serves the first tab and all writers.
  await nodes[0].stop("SIGKILL");
  balancers[0].switchTo(nodes[2]);
  killed.child.kill("SIGKILL");
  await assertEnd("whole", "finished", 10_000);
  await whole.endsWith("finished");
  await apiOf(nodes[2]).stopStream("answer:ann:stopped");
  await assertEnd("stopped", "stopped", 5);
  await stopped.endsWith("stopped");
  await assertEnd("killed", "abandoned", 5);
} finally {
  await closeBrowser();
}
process.exit();
