// The page with login of docs/examples/login-page.md, in headless Chromium.
//
//   node tests/browser/example.mjs URL NAME PASSWORD
//
// The caller emits the trade o-1 when this prints CONNECTED, ends the node at SEEN, starts it again at LOST and
// emits o-2, and emits o-3 at BACK.

import { openBrowser } from './chromium.mjs';

const [url, name, password] = process.argv.slice(2);
const { context, closeBrowser } = await openBrowser();
const page = await context.newPage();
page.setDefaultTimeout(60_000);

const says = (text) => page.getByRole('status').filter({ hasText: text }).waitFor();
const shows = (trade) => page.getByRole('listitem').filter({ hasText: trade }).waitFor();

async function logIn(secret) {
  await page.getByLabel('Name').fill(name);
  await page.getByLabel('Password').fill(secret);
  await page.getByRole('button', { name: 'Log in' }).click();
}

await page.goto(url);
await logIn('not the password');
await says('wrong user name or password');
await logIn(password);
await says(/^connected$/);
await page.reload();
await says(/^connected$/);
await page.locator('#user', { hasText: name }).waitFor();
console.log('CONNECTED');
await shows('o-1');
console.log('SEEN');
// It soon says instead that trying again has failed.
await says(/lost|error/);
console.log('LOST');
await says('back');
await shows('o-2');
console.log('BACK');
await shows('o-3');
await closeBrowser();
process.exit(0);
