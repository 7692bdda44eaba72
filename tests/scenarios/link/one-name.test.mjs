// One DNS name links a server to every node, whatever their public listeners are like.
// needs: nodes=3
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import dns from "node:dns";
import { readFileSync } from "node:fs";
import https from "node:https";
import net from "node:net";
import { io as connect } from "socket.io-client";
import { connectClient, eventsUntilEnd, startServer, WAYS } from "../../clients/adapter/support.mjs";
import { newHost, PORTS } from "../../clients/lib/addresses.mjs";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient as connectUser } from "../../clients/lib/clients.mjs";
import { API_KEY, createTempDir, Node, startCluster, startNode } from "../../clients/lib/node.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const FIXED = { hasFixedPorts: true };

const records = new Map();
const systemLookup = dns.lookup;
dns.lookup = (host, options, callback) => {
  const record = records.get(host);
  if (!record) return systemLookup(host, options, callback);
  record.lookupCount += 1;
  const found = record.addresses.map((address) => ({ address, family: net.isIP(address) }));
  if (found.length === 0) return setImmediate(callback, new Error(`getaddrinfo ENOTFOUND ${host}`));
  return setImmediate(callback, null, ...(options.all ? [found] : [found[0].address, found[0].family]));
};

/** Returns a new DNS name, whose `addresses` can be changed. */
function createName(addresses) {
  const host = `nodes-${records.size}.test`;
  records.set(host, { host, addresses, lookupCount: 0, url: `http://${host}:${PORTS.private}` });
  return records.get(host);
}

function changeName(name, addresses) {
  Object.assign(name, { addresses, lookupCount: 0 });
  return until("the next lookup", () => name.lookupCount > 0);
}

/** Listens at the private port of a new address, and returns that address. */
async function listen(defer, server) {
  const host = newHost();
  await once(server.listen(PORTS.private, host), "listening");
  defer(() => server.close());
  return host;
}

const roundRobin = (openCounts, nth) => nth % openCounts.length;
const leastConnections = (openCounts) => openCounts.indexOf(Math.min(...openCounts));

/** Starts a TCP balancer that passes each connection to the private listener of the node that `policy` chooses. */
async function startBalancer(defer, nodes, policy = roundRobin) {
  const balancer = { sockets: [], fromNodes: "", openCounts: nodes.map(() => 0) };
  const server = net.createServer((near) => {
    const index = policy(balancer.openCounts, balancer.sockets.push(near) - 1);
    balancer.openCounts[index] += 1;
    near.on("end", () => near.destroy()).on("close", () => (balancer.openCounts[index] -= 1));
    const far = net.connect(PORTS.private, nodes[index].host);
    near.pipe(far).pipe(near);
    near.on("error", () => {}).on("close", () => far.destroy());
    far.on("error", () => near.destroy()).on("data", (bytes) => (balancer.fromNodes += bytes.toString("latin1")));
  });
  balancer.stop = () => server.close() && balancer.sockets.forEach((socket) => socket.destroy());
  return Object.assign(balancer, { host: await listen(defer, server) });
}

const untilLinked = (nodes) => Promise.all(nodes.map((node) => until("one link", async () => (await node.metric("backends")) === 1)));

/** Checks that clients of both transports at `url` reach the server, and get its broadcast once. */
async function assertServes(defer, server, url = server.url) {
  for (const transport of ["polling", "websocket"]) {
    const peer = await connectClient(defer, { ...server, url }, { transports: [transport] });
    peer.socket.on("echo", (text, ack) => ack(text));
    // Larger than a stream's window.
    const text = "x".repeat(300_000);
    assert.equal(await peer.client.emitWithAck("echo", text), text);
    server.io.emit("news", 1);
    assert.deepEqual(await eventsUntilEnd(server, peer), [["news", 1]]);
    peer.client.close();
  }
}

for (const way of WAYS) {
  check(`${way}: links follow the name, and outlast their records`, async (defer) => {
    const nodes = await startCluster(defer, 3, "", FIXED);
    const name = createName([nodes[0].host, nodes[1].host]);
    const server = await startServer(defer, way, { tidings: name.url });
    const links = collect(server.events, "linked");
    await untilLinked(nodes.slice(0, 2));
    await changeName(name, [nodes[2].host]);
    await untilLinked(nodes);
    await changeName(name, []);
    await assertServes(defer, server);
    if (way === "server") for (const node of nodes) await assertServes(defer, server, node.url);
    await untilLinked(nodes);
    assert.deepEqual([links.length, server.errors], [3, []]);
  });

  check(`${way}: two addresses of a node make one link, and the second takes over`, async (defer) => {
    const node = await startNode(defer, "", FIXED);
    const routes = [await startBalancer(defer, [node]), await startBalancer(defer, [node])];
    const name = createName(routes.map(({ host }) => host));
    const server = await startServer(defer, way, { tidings: name.url });
    await server.linked;
    const spare = await until("one connection ends", () => routes.find(({ sockets }) => sockets[0]?.destroyed));
    await assertServes(defer, server);
    assert.deepEqual([await node.metric("backends"), spare.sockets.length, server.errors], [1, 1, []]);
    routes.find((route) => route !== spare).stop();
    await once(server.events, "linked");
    await assertServes(defer, server);
    assert.doesNotMatch(node.log, /handshake failed/);
  });

  check(`${way}: standalone nodes with the same name and ports get a link each`, async (defer) => {
    const nodes = [await startNode(defer, "", FIXED), await startNode(defer, "", FIXED)];
    await startServer(defer, way, { tidings: createName(nodes.map(({ host }) => host)).url });
    await untilLinked(nodes);
  });

  check(`${way}: unbound and silent addresses cause no error`, async (defer) => {
    const node = await startNode(defer, "", FIXED);
    const name = createName([await listen(defer, net.createServer()), newHost(), node.host]);
    const server = await startServer(defer, way, { tidings: name.url });
    await server.linked;
    await assertServes(defer, server);
    assert.deepEqual(server.errors, []);
  });

  check(`${way}: a name that does not work is reported, and links once it does`, async (defer) => {
    const node = await startNode(defer, "", FIXED);
    const name = createName([]);
    const server = await startServer(defer, way, { tidings: name.url });
    await until("the lookup fails", () => /ENOTFOUND/.test(server.errors));
    name.addresses = [newHost(), newHost()];
    await until("both addresses fail", () => /nothing listens/.test(server.errors));
    name.addresses = [node.host];
    await server.linked;
  });
}

check("an unbound address does not hide a wrong key", async (defer) => {
  const node = await startNode(defer, "", FIXED);
  const server = await startServer(defer, "server", { tidings: createName([newHost(), node.host]).url, key: "wrong" });
  assert.match(await until("an error", () => server.errors[0]), /answered 401/);
});

check("an address that has left DNS is not dialed after its link ends", async (defer) => {
  const node = await startNode(defer, "", FIXED);
  const old = await startBalancer(defer, [node]);
  const name = createName([old.host]);
  const server = await startServer(defer, "server", { tidings: name.url });
  await server.linked;
  await changeName(name, [node.host]);
  old.sockets[0].destroy();
  await once(server.events, "linked");
  await changeName(name, [node.host]);
  assert.equal(old.sockets.length, 1);
});

check("TLS and Host keep the name", async (defer) => {
  const [name, otherName, cwd] = [createName([]), createName([]), createTempDir("tls-")];
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout key -out cert -addext";
  execFileSync("openssl", [...request.split(" "), `subjectAltName=DNS:${name.host}`], { cwd, stdio: "pipe" });
  const [key, cert] = ["key", "cert"].map((file) => readFileSync(`${cwd}/${file}`));
  const seen = [];
  const node = https.createServer({ key, cert }, ({ headers, socket }) => seen.push([headers.host, socket.servername]));
  name.addresses = otherName.addresses = [await listen(defer, node)];
  const link = ({ url }) => startServer(defer, "server", { tidings: url.replace("http", "https"), ca: cert });
  await link(name);
  assert.deepEqual(await until("a request", () => seen[0]), [`${name.host}:${PORTS.private}`, name.host]);
  const { errors } = await link(otherName);
  assert.match(await until("an error", () => errors[0]), /does not match certificate/);
});

check("behind a balancer, clients are proxied to the node of the link", async (defer) => {
  const nodes = await startCluster(defer, 3, "", FIXED);
  for (const policy of [roundRobin, leastConnections]) {
    const balancer = await startBalancer(defer, nodes, policy);
    const server = await startServer(defer, "server", { tidings: createName([balancer.host]).url });
    await assertServes(defer, server);
    assert.deepEqual(server.errors, []);
    await until("the connections to other nodes close", () => balancer.openCounts.join() === "2,0,0");
    await server.io.close();
  }
});

check("a polling client outlasts the crash of a node that has linked later", async (defer) => {
  const nodes = await startCluster(defer, 2, "", FIXED);
  await nodes[0].stop();
  const server = await startServer(defer, "server", { tidings: createName(nodes.map(({ host }) => host)).url });
  const peer = await connectClient(defer, server, { transports: ["polling"] });
  await nodes[0].start();
  await untilLinked(nodes);
  await eventsUntilEnd(server, peer);
  // The next poll is under way once a later POST has arrived.
  peer.client.emit("posted");
  await once(peer.socket, "posted");
  await nodes[0].stop("SIGKILL");
  await eventsUntilEnd(server, peer);
  assert.ok(peer.client.connected);
});

check("the clients of an application's port are spread over the nodes, and each stays with its node", async (defer) => {
  // Standalone nodes pass no request on, so a poll at the wrong one fails.
  const nodes = await Promise.all([0, 1, 2].map(() => startNode(defer, "", FIXED)));
  const server = await startServer(defer, "server", { tidings: createName(nodes.map(({ host }) => host)).url });
  await until("all links", () => server.io.engine.links.linked.length === nodes.length);
  for (const transports of [["websocket"], ["polling"], ["polling", "websocket"]]) {
    const peers = await Promise.all(Array.from({ length: 6 }, () => connectClient(defer, server, { transports })));
    await until("the upgrades", () => peers.every(({ client }) => client.io.engine.transport.name === transports.at(-1)));
    const countAt = async (node) => {
      const responses = await Promise.all(peers.map(({ client }) => node.request("GET", `/api/v1/sockets/${client.id}`)));
      return responses.filter(({ ok }) => ok).length;
    };
    assert.deepEqual(await Promise.all(nodes.map(countAt)), [2, 2, 2]);
  }
});

check("a balancer's name beside the nodes' name adds no link, and a stop causes no error", async (defer) => {
  const nodes = await startCluster(defer, 2, "", FIXED);
  const names = [createName([(await startBalancer(defer, nodes)).host]), createName(nodes.map(({ host }) => host))];
  const server = await startServer(defer, "server", { tidings: names.map(({ url }) => url) });
  await untilLinked(nodes);
  for (const { url } of [server, ...nodes]) await assertServes(defer, server, url);
  await nodes[0].stop();
  await assertServes(defer, server);
  assert.deepEqual([await nodes[1].metric("backends"), server.errors], [1, []]);
});

for (const [listener, env] of Object.entries({
  "has another address": { TIDINGS_LISTEN__PUBLIC: `${newHost()}:0` },
  "expects the PROXY protocol": { TIDINGS_HTTP__PROXY_PROTOCOL: "true", TIDINGS_HTTP__TRUSTED_PROXIES: "127.0.0.0/8" },
})) {
  check(`clients are served if the public listener ${listener}`, async (defer) => {
    const node = await new Node(defer, "", { env }).start();
    await assertServes(defer, await startServer(defer, "server", { tidings: node.privateUrl }));
  });
}

check("a poll keeps its query, and fails with its connection instead of being repeated", async (defer) => {
  const balancer = await startBalancer(defer, [await startNode(defer, "", FIXED)]);
  const server = await startServer(defer, "server", { tidings: createName([balancer.host]).url });
  const url = `${server.url}/socket.io/?EIO=4&transport=polling`;
  const { sid } = JSON.parse((await (await fetch(`${url}&t=first123`)).text()).slice(1));
  await (await fetch(`${url}&sid=${sid}`, { method: "POST", body: "40" })).text();
  await until("the node reports the query", () => balancer.fromNodes.includes("&t=first123"));
  const streamConnection = balancer.sockets[1];
  // Other frames are much shorter than a request.
  streamConnection.on("data", (bytes) => bytes.length > 100 && streamConnection.destroy());
  assert.equal((await fetch(`${url}&t=second12&sid=${sid}`)).status, 502);
  assert.equal(balancer.sockets.length, 2);
});

/** Returns a client of `node` once its first attempt has failed. `active` tells whether it will retry. */
async function failToConnect(defer, node, namespace = "") {
  const options = { forceNew: true, transports: ["websocket"], reconnectionDelay: 50, reconnectionDelayMax: 100 };
  const client = connect(node.url + namespace, options);
  defer(() => client.close());
  await new Promise((resolve) => client.once("connect_error", resolve).io.once("close", resolve));
  return client;
}

const willRetry = async (defer, node, namespace) => {
  const client = await failToConnect(defer, node, namespace);
  const { active } = client;
  client.close();
  return active;
};

check("a node without a link makes clients retry while a peer has a Server, but not an adapter", async (defer) => {
  const nodes = await startCluster(defer, 2, "", FIXED);
  const name = createName([nodes[0].host]);
  await (await startServer(defer, "adapter", { tidings: nodes[0].privateUrl, application: "other" })).linked;
  assert.equal(await willRetry(defer, nodes[1]), false);

  (await startServer(defer, "server", { tidings: name.url })).io.of("/game");
  await until("the peer learns of the link", () => willRetry(defer, nodes[1]));
  const added = new Node(defer, "", FIXED);
  added.joinCluster(2, nodes);
  // The added node's client retries from before the node is ready.
  const clients = await Promise.all([[nodes[1]], [nodes[1], "/game"], [added]].map((it) => failToConnect(defer, ...it)));
  await added.start();
  await until("the added node has turned its client away", () => added.log.includes("told a client to retry"), 30_000);
  assert.deepEqual(clients.map(({ active }) => active), [true, true, true]);
  name.addresses = [...nodes, added].map(({ host }) => host);
  await until("all clients connect", () => clients.every(({ connected }) => connected));
});

check("a node without a link keeps its channels while a peer has a Server, and afterwards", async (defer) => {
  const [linked, node] = await startCluster(defer, 2, "", FIXED);
  const assertServesChannels = async () => {
    const socket = await connectUser(node, await node.session("ann"));
    assert.equal((await socket.emitWithAck("subscribe:trades")).ok, true);
    await node.emit("trades:ann", 1);
    await until("the event arrives", () => socket.notes.length > 0);
    return socket;
  };
  const earlier = await assertServesChannels();
  const server = await startServer(defer, "server", { tidings: linked.privateUrl });
  await until("the peer learns of the link", () => willRetry(defer, node));
  await assertServesChannels();
  server.io.to("trades:ann").emit("note", 2);
  await until("the server's event reaches the earlier client", () => earlier.notes.includes(2));

  await server.io.close();
  await until("a client without a login is refused again", async () => !(await willRetry(defer, node)));
  await node.restart();
  await assertServesChannels();
});

check("a node without a link refuses a login that the server would need too", async (defer) => {
  const [linked, node] = await startCluster(defer, 2, 'auth.mode = "session"', FIXED);
  await startServer(defer, "server", { tidings: linked.privateUrl });
  await until("the peer learns of the link", () => willRetry(defer, node, "/game"));
  assert.equal(await willRetry(defer, node), false);
});

await runChecks();
