// What a node holds for the clients of its peers counts towards its budget, as docs/memory.md says.
// needs: nodes=2
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { startCluster } from "../../clients/lib/node.mjs";

// The same metric counts the connections of this test. They must not pass for the rooms.
const ROOM_COUNT = 4000;
const LIST_LENGTH = 100;
const CONFIG = `auth.mode = "none"
limits.subscriptions_per_user = 0
channels.plain.rooms = ["plain:{id}"]
channels.plain.class = "live"
channels.plain.open = true
channels.lobby = { rooms = ["lobby:{id}"], class = "live", open = true, presence = true }`;

for (const [channel, bytesPerRoom] of [["plain", 26], ["lobby", 26 + 320]]) {
  check(`a peer's rooms of the channel ${channel}`, async (defer) => {
    const [node, peer] = await startCluster(defer, 2, CONFIG);
    const counted = () => node.metric('memory_bytes{use="connections"}');
    const socket = await connectClient(peer, {});
    for (let first = 0; first < ROOM_COUNT; first += LIST_LENGTH) {
      await subscribe(socket, channel, { ids: Array.from({ length: LIST_LENGTH }, (_, index) => `r${first + index}`) });
    }
    await until("the rooms count", async () => (await counted()) >= ROOM_COUNT * bytesPerRoom);
    socket.close();
    await until("the rooms count no more", async () => (await counted()) < (ROOM_COUNT * 26) / 2, 30_000);
  });
}

await runChecks();
