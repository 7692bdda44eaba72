// Sends each option of an emit to each class of room: locally, through a peer, as a last value and in a replay.
// needs: nodes=2
import assert from "node:assert/strict";
import { once } from "node:events";
import msgpack from "notepack.io";
import WebSocket from "ws";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, startCluster } from "../../clients/lib/node.mjs";
import { RawWebSocket } from "../../clients/lib/raw-websocket.mjs";

/** @typedef {import("../../clients/lib/node.mjs").Node} Node */

const CONFIG = `
auth.mode = "none"
engine.per_message_deflate = true
channels.live = { rooms = ["live:{id}"], class = "live", open = true }
channels.conflated = { rooms = ["conflated:{id}"], open = true, class = "conflated", interval = "10ms" }
channels.recoverable = { rooms = ["recoverable:{id}"], open = true, class = "recoverable", history = true }
`;
const DATA = "x".repeat(2000);
/** See "Room names that start with the bytes 1 or 2" in docs/link.md. */
const UNCOMPRESSED = "\u0001\u0001emit:uncompressed";
const OPTIONS = {
  default: { name: "7", isCompressed: true },
  uncompressed: { name: "7", isCompressed: false },
  numeric: { name: 7, isCompressed: true },
};

const [local, peer] = await startCluster(atExit, 2, CONFIG);
const link = new WebSocket(`ws://${local.addresses.private}/api/v1/link`, { headers: { authorization: `Bearer ${API_KEY}` } });
await once(link, "open");
link.send(msgpack.encode([{ ready: { protocol: 5, id: "emit-options", takes: false } }]));

/**
 * @param {string} room
 * @param {string[]} except
 * @param {unknown[]} event
 */
function sendEmit(room, except, event) {
  link.send(msgpack.encode([{ emit: { nsp: "/", rooms: [room], except, p: [`2${JSON.stringify(event)}`] } }]));
}

/**
 * Skips frames until one starts with `prefix`, and returns its JSON and whether it was compressed.
 * @param {RawWebSocket} client
 * @param {string} prefix
 */
async function nextPacket(client, prefix) {
  for (;;) {
    const { text, isCompressed } = await client.nextFrame();
    if (text.startsWith(prefix)) return { json: JSON.parse(text.slice(prefix.length)), isCompressed };
  }
}

/**
 * @param {Node} node
 * @param {object} auth
 */
async function connect(node, auth) {
  const client = await RawWebSocket.open(node.url, { headers: { "sec-websocket-extensions": "permessage-deflate" } });
  await nextPacket(client, "0");
  client.sendText(`40${JSON.stringify(auth)}`);
  return { client, pid: (await nextPacket(client, "40")).json.pid };
}

for (const [option, expected] of Object.entries(OPTIONS)) {
  for (const roomClass of ["live", "conflated", "recoverable"]) {
    check(`${option} emit to a ${roomClass} room`, async () => {
      const userId = `${option}-${roomClass}`;
      /** @type {Record<string, object>} */
      const received = {};
      const emit = (/** @type {string} */ id) => {
        const except = expected.isCompressed ? [] : [UNCOMPRESSED];
        const room = `${roomClass}:${id}`;
        // An option must not displace an exclusion, with which it shares a list.
        sendEmit(room, [...except, `user:${userId}`], [expected.name, "excluded"]);
        sendEmit(room, except, [expected.name, DATA]);
      };
      const subscribe = async (/** @type {Node} */ node, /** @type {string} */ id, history = {}) => {
        const member = await connect(node, { userId });
        member.client.sendText(`421${JSON.stringify([`subscribe:${roomClass}`, { id }, history])}`);
        return member;
      };
      const receive = async (/** @type {string} */ path, /** @type {{ client: RawWebSocket }} */ { client }) => {
        const { json: [name, data, offset], isCompressed } = await nextPacket(client, "42");
        assert.equal(data, DATA, path);
        received[path] = { name, isCompressed };
        return offset;
      };

      // Each room has its first member on one node only, so the other node has to fetch what is stored.
      for (const [place, node, other] of [["local", local, peer], ["peer", peer, local]]) {
        const id = `${option}-${place}`;
        const member = await subscribe(node, id);
        assert.equal((await nextPacket(member.client, "431")).json[0].ok, true);
        emit(id);
        const offset = await receive(place, member);
        if (roomClass === "conflated") await receive(`${place} room's last value`, await subscribe(other, id));
        if (roomClass === "recoverable") {
          const witness = await subscribe(other, id, { all: true });
          await receive(`${place} room's history`, witness);
          member.client.destroy();
          emit(id);
          await nextPacket(witness.client, "42");
          await receive(`${place} recovery`, await connect(node, { userId, pid: member.pid, offset }));
        }
      }
      assert.deepEqual(received, Object.fromEntries(Object.keys(received).map((path) => [path, expected])));
    });
  }
}

await runChecks();
