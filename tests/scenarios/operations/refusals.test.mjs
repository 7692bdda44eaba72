// A refused request has its cause in the log, in `tidings tail` and in `tidings doctor`.
// needs: nodes=4
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { connect as connectTls } from "node:tls";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, Node, startCluster, startNode } from "../../clients/lib/node.mjs";

const OPEN = 'auth.mode = "none"\n';
const POLLING = "/socket.io/?EIO=4&transport=polling";
const WEBSOCKET = "/socket.io/?EIO=4&transport=websocket";
const UPGRADE = "Connection: Upgrade\r\nUpgrade: websocket\r\n";

const portOf = (address) => Number(address.split(":").at(-1));
const doctor = async (node) => (await node.run(["doctor"])).stdout.replaceAll(/\s+/g, " ");
const openSession = async (node) => JSON.parse((await (await fetch(node.url + POLLING)).text()).slice(1)).sid;

/** Sends `bytes`, and waits for the node's reaction. */
async function send(address, bytes) {
  const socket = connect(portOf(address), "127.0.0.1").on("error", () => {});
  socket.write(bytes);
  await new Promise((resolve) => socket.once("data", resolve).once("close", resolve));
  socket.destroy();
}

const request = (node, target, headers = "", method = "GET") =>
  send(node.addresses.public, `${method} ${target} HTTP/1.1\r\nHost: a.test\r\n${headers}\r\n`);
const tryTls = (address) => once(connectTls(portOf(address), "127.0.0.1"), "error");

async function startTail(defer, node) {
  const child = node.spawn(["tail"]);
  defer(() => child.kill("SIGKILL"));
  const tail = { text: "" };
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (tail.text += chunk));
  await until("the tail runs", () => tail.text.includes("watching"));
  return tail;
}

const shared = await startNode(atExit, OPEN);
const sharedTail = await startTail(atExit, shared);
const countInTail = (cause) => sharedTail.text.split("\n").filter((line) => cause.test(line)).length;

const MISTAKES = [
  [/without its upgrade headers/, [
    () => request(shared, WEBSOCKET),
    async () => request(shared, `${WEBSOCKET}&sid=${await openSession(shared)}`),
    () => request(shared, WEBSOCKET, UPGRADE),
  ]],
  [/without its query/, [() => request(shared, "/socket.io/"), () => request(shared, "/socket.io/", UPGRADE)]],
  [/transport is disabled or unknown/, [() => request(shared, "/socket.io/?EIO=4&transport=flash")]],
  [/session that no running node has/, [() => request(shared, `${POLLING}&sid=made-up`)]],
  [/protocol does not allow/, [
    () => request(shared, POLLING, "", "PUT"),
    () => request(shared, "/events", "", "POST"),
    () => request(shared, "/events?format=unheard-of"),
  ]],
  [/headers or its URL are too large/, [() => request(shared, POLLING, `Cookie: a=${"x".repeat(40_000)}\r\n`)]],
  [/does not speak HTTP/, [() => send(shared.addresses.public, "SSH-2.0-test\r\n\r\n")]],
  [/TLS connection at a port without TLS/, [() => tryTls(shared.addresses.public), () => tryTls(shared.addresses.private)]],
  [/Socket.IO at the wrong path/, [() => request(shared, "/ws", UPGRADE)]],
  [/event stream at the wrong path/, [() => request(shared, "/event", "Accept: text/event-stream\r\n")]],
];

for (const [cause, mistakes] of MISTAKES) {
  check(`the log, tail and doctor say: ${cause.source}`, async () => {
    for (const [index, mistake] of mistakes.entries()) {
      await mistake();
      await until(() => `the tail has mistake ${index}: ${sharedTail.text}`, () => countInTail(cause) === index + 1);
    }
    await until("the log has the cause", () => cause.test(shared.log));
    assert.match(await doctor(shared), cause);
    assert.equal(shared.log.split("\n").filter((line) => cause.test(line)).length, 1, "the log is throttled");
  });
}

check("an ended session is no failure at any node of its cluster, but is one elsewhere", async (defer) => {
  const nodes = await startCluster(defer, 2, OPEN);
  const stranger = await startNode(defer, OPEN);
  const url = `${POLLING}&sid=${await openSession(nodes[0])}`;
  await fetch(nodes[0].url + url, { method: "POST", body: "1" });
  for (const node of nodes) {
    await until("the session has ended", async () => (await fetch(node.url + url)).status === 400);
    await until("the log says so", () => /INFO.*a session that has ended/.test(node.log));
    assert.doesNotMatch(await doctor(node), /rejected a request/);
  }
  await fetch(stranger.url + url);
  assert.match(await doctor(stranger), /not one cluster/);
});

check("a TLS port reports plain HTTP, but not a balancer's empty connection", async (defer) => {
  const args = "req -x509 -nodes -subj /CN=a.test -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout -".split(" ");
  const pem = execFileSync("openssl", [...args, "-addext", "subjectAltName=DNS:a.test"], { stdio: "pipe" });
  const node = await new Node(defer, `${OPEN}tls = { cert = "tls.pem", key = "tls.pem" }`, { files: { "tls.pem": pem } }).start();
  await once(connect(portOf(node.addresses.public), "127.0.0.1").end().resume(), "close");
  await request(node, POLLING);
  assert.match(await doctor(node), /TLS handshake failed.*?\(1 in total/);
});

await runChecks();
