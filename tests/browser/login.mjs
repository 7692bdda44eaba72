// A user who connects an account at the broker, in headless Chromium.
//
//   node tests/browser/login.mjs SCREENSHOT_FOLDER URL URL
//
// The URLs are those at which the executor has a user log in: the first login is refused, the second is not.

import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { openBrowser } from './chromium.mjs';

const [screenshots, refused, allowed] = process.argv.slice(2);
mkdirSync(screenshots, { recursive: true });
const { context, closeBrowser } = await openBrowser();
const page = await context.newPage();
page.setDefaultTimeout(30_000);

async function picture(name) {
  await page.setViewportSize({ width: 360, height: 640 });
  await page.screenshot({ path: join(screenshots, `login-${name}.png`) });
}

await page.goto(refused);
await page.getByRole('button', { name: 'Deny' }).click();
await page.getByText('Not connected: the broker says: access_denied.').waitFor();
await picture('refused');

await page.goto(allowed);
await page.getByLabel('Name').fill('ann');
await page.getByLabel('Password').fill('secret');
await page.getByRole('button', { name: 'Allow' }).click();
await page.getByText('Connect your account at the broker to ann?').waitFor();
await picture('question');
const back = page.url();
await page.getByRole('button', { name: 'Connect' }).click();
await page.getByText('Your broker is connected.').waitFor();
await picture('connected');

// What came back counts once.
await page.goto(back);
await page.getByText('Not connected: this login is unknown or has expired: start it again.').waitFor();
await closeBrowser();
process.exit(0);
