// Debian's Firefox, which Playwright cannot drive. A page reports to its own server instead.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createTempDir, spawnChild } from "../clients/lib/node.mjs";
import { findTool } from "../clients/lib/tools.mjs";

const PREFERENCES = {
  // Only our own servers are reachable, by their IP addresses.
  "network.dns.disabled": true,
  "network.proxy.type": 0,
  "network.trr.mode": 5,
  "network.captive-portal-service.enabled": false,
  "network.connectivity-service.enabled": false,
  "network.manage-offline-status": false,
  // No other pages or processes.
  "browser.aboutwelcome.enabled": false,
  "browser.newtabpage.enabled": false,
  "browser.startup.homepage_override.mstone": "ignore",
  "datareporting.policy.dataSubmissionEnabled": false,
  "dom.ipc.processPrelaunch.enabled": false,
};

/** Shows `url` in a browser with an empty profile, until the script ends. Returns the process. */
export function openInFirefox(url) {
  const profile = createTempDir("firefox-");
  const lines = Object.entries(PREFERENCES).map(([name, value]) => `user_pref("${name}", ${JSON.stringify(value)});\n`);
  writeFileSync(join(profile, "user.js"), lines.join(""));
  const env = { PATH: process.env.PATH, HOME: profile, TMPDIR: profile, MOZ_CRASHREPORTER_DISABLE: "1" };
  const args = ["--headless", "--no-remote", "--profile", profile, url];
  return spawnChild(findTool("bin/firefox"), args, { env, stdio: ["ignore", "ignore", "inherit"] });
}
