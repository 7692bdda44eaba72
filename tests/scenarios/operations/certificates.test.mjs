// What health, doctor and the log say about a certificate's names and its renewal.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { Node } from "../../clients/lib/node.mjs";

/**
 * Returns a self-signed certificate and its key as one PEM text.
 * @param {string} names The value of `subjectAltName`.
 */
function createPem(names, days = 90) {
  const args = "req -x509 -nodes -subj /CN=test -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout -".split(" ");
  args.push("-days", String(days), "-addext", `subjectAltName=${names}`);
  return execFileSync("openssl", args, { encoding: "utf8", stdio: "pipe" });
}

/** @type {(node: Node, ...args: string[]) => Promise<string>} */
const outputOf = async (node, ...args) => (await node.run(args)).stdout;
/** @type {(node: Node, pattern: RegExp) => Promise<unknown>} */
const waitForLog = (node, pattern) => until(`the log has ${pattern}`, () => pattern.test(node.log));

/**
 * Starts a node for a.test and b.test that has stored `pem`, and whose CA closes every connection.
 * @param {(cleanup: () => void) => void} defer
 * @param {string} pem
 */
async function startAcmeNode(defer, pem) {
  const ca = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1");
  defer(() => ca.close());
  await once(ca, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (ca.address());
  const url = `https://127.0.0.1:${port}/dir`;
  const node = new Node(defer, `acme = { domains = ["a.test", "b.test"], directory = "${url}", terms_agreed = true }`);
  mkdirSync(`${node.home}/data/acme`, { recursive: true, mode: 0o700 });
  writeFileSync(`${node.home}/data/acme/certificate.pem`, `Issued by ${url}\n${pem}`);
  return node.start();
}

check("a reload that drops a name warns until the name is back", async (defer) => {
  const files = { "tls.pem": createPem("DNS:a.site.test,IP:127.0.0.1") };
  const node = await new Node(defer, 'tls = { cert = "tls.pem", key = "tls.pem" }', { files }).start();
  /** @param {string} names */
  const reloadWith = async (names) => {
    writeFileSync(`${node.home}/new.pem`, createPem(names), { mode: 0o600 });
    renameSync(`${node.home}/new.pem`, `${node.home}/tls.pem`);
    assert.equal((await node.run(["reload"])).code, 0);
    return outputOf(node, "doctor");
  };
  await waitForLog(node, /serving a TLS certificate.*a\.site\.test, 127\.0\.0\.1/);
  assert.match(await outputOf(node, "doctor"), /ok +certificate +valid until .*; names: a\.site\.test, 127\.0\.0\.1/);

  const wider = "DNS:*.SITE.test,IP:127.0.0.1";
  assert.doesNotMatch(await reloadWith(wider), /a reload dropped/);
  await waitForLog(node, /serving a TLS certificate.*\*\.SITE\.test/);
  assert.doesNotMatch(node.log, /drops names/);

  for (const other of ["DNS:*.test,IP:127.0.0.1", "DNS:other.test,IP:127.0.0.1"]) {
    assert.match(await reloadWith(other), /warning +certificate +a reload dropped \*\.SITE\.test →/);
  }
  await waitForLog(node, /drops names.*\*\.SITE\.test/);
  assert.equal(await outputOf(node, "health"), "ok\n");
  assert.doesNotMatch(await reloadWith(wider), /a reload dropped/);
});

check("a certificate for none of acme.domains counts as missing", async (defer) => {
  const node = await startAcmeNode(defer, createPem("DNS:old.test"));
  assert.equal(await outputOf(node, "health"), "degraded: no_certificate\n");
  assert.equal((await node.request("GET", "/health/ready")).status, 200);
  assert.equal(await node.metric("tls_certificate_expires_seconds"), 0);
  assert.match(await outputOf(node, "doctor"), /names: old\.test.*\nproblem +certificate +covers none of acme\.domains/);
  await waitForLog(node, /covers none of acme\.domains.*old\.test/);
});

check("a certificate for some of acme.domains is only a warning", async (defer) => {
  const node = await startAcmeNode(defer, createPem("DNS:a.test"));
  assert.equal(await outputOf(node, "health"), "ok\n");
  assert.match(await outputOf(node, "doctor"), /warning +certificate +does not cover b\.test /);
});

check("a forced renewal that fails is retried, also after a restart", async (defer) => {
  const node = await startAcmeNode(defer, createPem("DNS:a.test,DNS:b.test"));
  await node.run(["certificate", "renew"]);
  await waitForLog(node, /got no certificate from the CA/);
  const isRetrySoon = async () => (await node.metric("acme_next_attempt_seconds")) < Date.now() / 1000 + 3600;
  await until("the retry is scheduled", isRetrySoon);
  await node.stop();
  await node.start();
  await waitForLog(node, /the last ACME attempt failed; retrying in \d\d? s/);
});

// Let's Encrypt recommends this for lifetimes under ten days.
check("a short-lived certificate is renewed halfway", async (defer) => {
  const node = await startAcmeNode(defer, createPem("DNS:a.test,DNS:b.test", 6));
  const renewsAt = await until("the renewal is scheduled", () => node.metric("acme_next_attempt_seconds"));
  assert.equal((await node.metric("tls_certificate_expires_seconds")) - renewsAt, 3 * 86_400);
});

await runChecks();
