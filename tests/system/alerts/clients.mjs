// Incidents in which one node turns clients or applications away.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { check } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { Node, startNode } from "../../clients/lib/node.mjs";
import { Recording } from "./recording.mjs";
import { assertDoctorFinds, CHAT_CONFIG, settle } from "./support.mjs";

/**
 * Asserts the alerts that `request` fires if it is repeated every minute. Health must still be `ok`.
 * @param {Node} node
 * @param {number} perMinute
 * @param {() => Promise<unknown>} request
 * @param {string[]} alerts
 */
async function assertTrafficFires(node, perMinute, request, alerts) {
  await settle([node]);
  const recording = new Recording([node]);
  await recording.hold(async () => {
    for (let count = 0; count < perMinute; count++) await request();
  });
  await recording.assertFired(...alerts);
  assert.equal((await node.run(["health"])).stdout, "ok\n");
}

/** @type {(node: Node, headers?: Record<string, string>) => Promise<string>} */
const handshake = async (node, headers) =>
  (await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`, { headers })).text();

check("a node is at its connection limit", async (defer) => {
  const node = await startNode(defer, `${CHAT_CONFIG}limits.connections = 1`);
  await connectClient(node, await node.session("ann"));
  await assertTrafficFires(node, 1, () => handshake(node), ["NodeFull"]);
  await assertTrafficFires(node, 70, () => handshake(node), ["NodeFull", "ClientsRefused"]);
  await assertDoctorFinds(node, /warning +failures .*connection limit.*limits\.connections/);
});

check("a node is at its limit on open files", async (defer) => {
  const node = new Node(defer, CHAT_CONFIG);
  const spawn = node.spawn.bind(node);
  // The node reserves 256 files, which leaves 100 for clients.
  node.program = "/usr/bin/prlimit";
  node.spawn = (args, options) => spawn(["--nofile=356", resolve(process.env.TIDINGS_BINARY ?? ""), ...args], options);
  await node.start();
  await assertTrafficFires(node, 0, () => handshake(node), []);
  for (let id = 0; id < 100; id++) await connectClient(node, await node.session(`user-${id}`));
  const assertRefused = async () => {
    assert.equal((await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`)).status, 503);
  };
  await assertTrafficFires(node, 1, assertRefused, ["OutOfFiles", "NodeFull"]);
  await assertDoctorFinds(node, /open files +the limit is 356/);
});

check("a quiet node refuses the origin of every client", async (defer) => {
  const node = await startNode(defer, CHAT_CONFIG);
  await assertTrafficFires(node, 10, () => handshake(node, { origin: "https://app.test" }), ["ClientsRefused"]);
  await assertDoctorFinds(node, /warning +failures .*http\.origins/);
});

check("a proxy that terminates TLS is not trusted", async (defer) => {
  const node = await startNode(defer, CHAT_CONFIG);
  const headers = { origin: `https://${node.addresses.public}`, "x-forwarded-proto": "https" };
  await assertTrafficFires(node, 1, () => handshake(node, headers), ["ProxyNotTrusted"]);
  await assertDoctorFinds(node, /warning +failures .*http\.trusted_proxies/);
});

check("the clients of a proxy that is not trusted share its rate limit", async (defer) => {
  const node = await startNode(defer, CHAT_CONFIG, { env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: "2" } });
  let host = 0;
  const request = () => handshake(node, { "x-forwarded-for": `192.0.2.${++host}` });
  await assertTrafficFires(node, 10, request, ["ProxyNotTrusted"]);
  await assertDoctorFinds(node, /warning +failures .*http\.trusted_proxies/);
});

check("subscriptions succeed, are refused, and fail", async (defer) => {
  const node = await startNode(defer, `${CHAT_CONFIG}
    channels.news.rooms = ["news"]
    channels.news.class = "live"
    limits.events_per_minute_per_user = 100000
    [[hooks]]
    url = "${await serveJson(defer, () => [400, {}])}"
    events = ["snapshot:chat"]
    secret = "0123456789abcdef"`);
  const socket = await connectClient(node, await node.session("ann"));
  await assertTrafficFires(node, 10, () => subscribe(socket, "news"), []);
  await assertTrafficFires(node, 10, () => subscribe(socket, "unknown"), ["SubscriptionsRefused"]);
  await assertTrafficFires(node, 1, () => subscribe(socket, "chat", { id: "a" }), ["SubscriptionsFail", "HookDown"]);
  await assertDoctorFinds(node, /warning +failures +subscribe:chat failed with unavailable/);
});

check("an application has an outdated API key", async (defer) => {
  const node = await startNode(defer, CHAT_CONFIG);
  const request = { method: "POST", headers: { authorization: "Bearer outdated" }, body: '{"room":"a","event":"e"}' };
  await assertTrafficFires(node, 1, () => fetch(`${node.privateUrl}/api/v1/emit`, request), ["ApiKeyRefused"]);
  await assertDoctorFinds(node, /warning +failures .*its key is not valid/);
});

check("the certificate covers none of acme.domains", async (defer) => {
  // This CA speaks no TLS, so it issues nothing.
  const url = (await serveJson(defer, () => [503, {}])).replace("http:", "https:");
  const node = new Node(defer, `acme = { domains = ["new.test"], directory = "${url}/dir", terms_agreed = true }`);
  const args = "req -x509 -nodes -subj /CN=test -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout -".split(" ");
  const pem = execFileSync("openssl", [...args, "-addext", "subjectAltName=DNS:old.test"], { stdio: "pipe" });
  mkdirSync(`${node.home}/data/acme`, { recursive: true, mode: 0o700 });
  writeFileSync(`${node.home}/data/acme/certificate.pem`, `Issued by ${url}/dir\n${pem}`);
  const recording = new Recording([await node.start()]);
  await recording.hold();
  await recording.assertFired("NoCertificate");
  await assertDoctorFinds(node, /covers none of acme\.domains/);
});
