// Debian's Chromium, started so that it asks nothing of the network but our own servers.

import { createHash, X509Certificate } from 'node:crypto';
import { readFileSync, rmSync } from 'node:fs';
import { chromium } from 'playwright-core';
import { createTempDir } from '../clients/lib/node.mjs';
import { findTool } from '../clients/lib/tools.mjs';

const FLAGS = [
  '--no-sandbox',
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
];

// The SHA-256 of a certificate's key, as Chromium wants it.
export function keyOf(certificate) {
  const { publicKey } = new X509Certificate(readFileSync(certificate));
  return createHash('sha256').update(publicKey.export({ type: 'spki', format: 'der' })).digest('base64');
}

// A browser with an empty profile, and the function that ends it and removes the profile. It may speak QUIC, and trust a
// server's key, of which `known` is the SHA-256.
export async function openBrowser({ quic = false, known } = {}) {
  // The first navigation waits for the profile's fsyncs, so the tests provide a directory on tmpfs.
  const profile = createTempDir('browser-');
  const args = FLAGS.filter((flag) => !(quic && flag === '--disable-quic'));
  if (known) args.push(`--ignore-certificate-errors-spki-list=${known}`, '--webtransport-developer-mode');
  const options = { executablePath: findTool('bin/chromium'), args, headless: true };
  const context = await chromium.launchPersistentContext(profile, options);
  const closeBrowser = async () => {
    await context.close();
    rmSync(profile, { recursive: true, force: true });
  };
  return { context, closeBrowser };
}
