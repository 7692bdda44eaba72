// The admin pages of two nodes on one host name, as through two tunnels, in Chromium.
// needs: nodes=2
import assert from "node:assert/strict";
import { openBrowser } from "../../browser/chromium.mjs";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { startNode } from "../../clients/lib/node.mjs";

const PASSWORD = "a long password of a test";
const { context } = await openBrowser();

/** Starts a node, and returns its page after a login. */
async function openAdminPage(defer) {
  const node = await startNode(defer, "");
  await node.run(["admin", "add", "root", "--password-stdin"], PASSWORD);
  const page = await context.newPage();
  await page.goto(`${node.privateUrl}/admin/`);
  await page.getByLabel("Name", { exact: true }).fill("root");
  await page.getByLabel("Password").fill(PASSWORD);
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  return page;
}

const sessionStatus = (page) => page.evaluate(async () => (await fetch("/admin/session")).status);

check("a login or a logout at one node leaves the login at another", async (defer) => {
  const [first, second] = [await openAdminPage(defer), await openAdminPage(defer)];
  assert.equal(new URL(first.url()).hostname, new URL(second.url()).hostname);
  assert.deepEqual([await sessionStatus(first), await sessionStatus(second)], [200, 200]);
  await Promise.all([second.waitForResponse("**/admin/logout"), second.getByRole("button", { name: "Log out" }).click()]);
  assert.deepEqual([await sessionStatus(first), await sessionStatus(second)], [200, 204]);
});

check("revoking an unknown user is no success", async (defer) => {
  const page = await openAdminPage(defer);
  await page.getByRole("link", { name: "Users" }).click();
  await page.getByLabel("Id of a user").fill("alcie");
  await page.getByRole("button", { name: "Find" }).click();
  await page.getByRole("button", { name: "Revoke sessions" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Revoke sessions" }).click();
  const result = page.locator("#done:not(:empty)");
  assert.match(await result.textContent(), /^Nobody is connected as alcie, so check the id/);
  assert.equal(await result.getAttribute("class"), "notice");
});

await runChecks({ isSerial: true });
