// Builds the manual's site, and reads every page of it in Chromium at a phone's width.
// needs: cores=1
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { fileURLToPath, pathToFileURL } from "node:url";
import { openBrowser } from "../../browser/chromium.mjs";

const PHONE = { width: 375, height: 700 };

const build = fileURLToPath(new URL("../../../packaging/site/build", import.meta.url));
const home = pathToFileURL(execFileSync(build, { encoding: "utf8" }).trim()).href;
const { context, closeBrowser } = await openBrowser();
const page = await context.newPage();
const problems = [];
page.on("pageerror", (error) => problems.push(`${page.url()}: ${error}`));
page.on("request", (request) => {
  const url = new URL(request.url());
  if (url.protocol !== "file:" || !existsSync(url)) problems.push(`${page.url()} loads ${url}`);
});

const links = (selector) => page.locator(selector).evaluateAll((all) => all.map((it) => it.href));

function isBroken(url) {
  if (url.protocol !== "file:") return false;
  const anchor = decodeURIComponent(url.hash.slice(1));
  return !existsSync(url) || (anchor && !readFileSync(url, "utf8").includes(` id="${anchor}"`));
}

try {
  await page.setViewportSize(PHONE);
  await page.goto(home);
  let diagramCount = 0;
  for (const chapter of await links(".chapter a:not([href^='#'])")) {
    await page.goto(chapter);
    for (const link of await links("main a[href]")) {
      if (isBroken(new URL(link))) problems.push(`${chapter} links to ${link}`);
    }
    for (const diagram of await page.locator(".mermaid").all()) {
      await diagram.locator("svg[aria-roledescription]:not([aria-roledescription=error])").waitFor();
      diagramCount += 1;
    }
    const overflow = await page.locator("main").evaluate((it) => it.scrollWidth - it.clientWidth);
    if (overflow > 0) problems.push(`${chapter} is ${overflow} pixels too wide`);
  }
  assert.ok(diagramCount >= 3, `${diagramCount} diagrams`);

  await page.goto(`${home}?search=banning+user`);
  await page.locator("a[href*='mongodb.html'][href$='#banning-a-user']").click();
  await page.locator("#banning-a-user").waitFor();
  assert.deepEqual(problems, []);
} finally {
  await closeBrowser();
}
