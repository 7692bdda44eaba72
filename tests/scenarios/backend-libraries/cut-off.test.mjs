// The libraries send to a node that is cut off from its two peers, and that accepts events without a quorum.
// needs: namespaces, nodes=3
import assert from "node:assert/strict";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { cutOff, waitForLossOfQuorum, waitUntil, waitUntilSettled } from "../http-api/cluster.mjs";
import { API_BACKENDS, LANGUAGES } from "./backends.mjs";
import { CONFIG, newRoom, note } from "./support.mjs";

const config = `
  cluster = { require_quorum = false, grace_period = "0s" }
  ${CONFIG}
  [channels.live]
  rooms = ["live:{id}"]
  class = "live"
  open = true`;
const nodes = await startCluster(atExit, 3, config, { hasFixedPorts: true });
await waitUntilSettled(nodes);
const [isolated, , home] = nodes;
const urls = nodes.map((node) => node.privateUrl);

const socket = await connectClient(home, await home.session("ann"));
await subscribe(socket, "live", { id: "news" });
const received = new Set();
socket.on("note", (sender) => received.add(sender));

cutOff(isolated);
await waitForLossOfQuorum(isolated);

for (const backend of API_BACKENDS) {
  const name = `${backend.name} Api`;
  check(`${name} leaves the node although it sends only live events`, async () => {
    const api = backend.api(urls);
    await waitUntil("an event arrives", () => api.emit(note("live:news", name)).then(() => received.has(name)));
  });
}

for (const backend of LANGUAGES) {
  const name = `${backend.name} Emitter`;
  check(`${name} leaves the node although it sends only live events`, async () => {
    const emitter = backend.emitter(urls);
    await waitUntil("an event arrives", () => emitter.emit(note("live:news", name)).then(() => received.has(name)));
    assert.deepEqual((await emitter.flush()).dropped, []);
  });

  check(`${name} reports an event that was not kept`, async () => {
    const [emitter, room] = [backend.emitter(isolated.privateUrl), newRoom()];
    await emitter.emit(note(room, 1));
    await emitter.emit(note("live:other", 2));
    const { dropped } = await emitter.flush();
    assert.deepEqual(dropped.map(({ rooms }) => rooms), [[room]]);
    assert.match(dropped[0].reason, /kept: false/);
  });
}

await runChecks();
