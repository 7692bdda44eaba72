// The methods of `Api` for occupied rooms and presence states.
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { Backend } from "../../clients/lib/reports.mjs";
import { API_BACKENDS, library } from "./backends.mjs";

for (const backend of API_BACKENDS) {
  check(`${backend.name}: occupied rooms are listed in pages, and states are read`, async (defer) => {
    const hook = await new Backend().start(defer);
    const own = await startNode(defer, `${hook.config}channels.doc = { rooms = ["doc:{id}"], class = "live", open = true, presence = true, presence_state = true }`);
    const [ownApi, socket] = [backend.api(own.privateUrl), await connectClient(own, await own.session("ann"))];
    await socket.emitWithAck("subscribe:doc", { ids: ["a", "b"] });
    await socket.emitWithAck("presence:set", { room: "doc:a", state: { status: "away" } });
    await until("both are reported", () => hook.rooms.size === 2);
    assert.deepEqual(await ownApi.occupiedRooms("doc", { limit: 1 }), { rooms: ["doc:a"], next: "doc:a" });
    assert.deepEqual(await ownApi.occupiedRooms("doc", { after: "doc:a" }), { rooms: ["doc:b"], next: null });
    assert.deepEqual((await ownApi.presence("doc:a")).users[0].connections[0].state, { status: "away" });
    assert.deepEqual(library.roomReportsOf(hook.events), hook.events.filter(({ room }) => room));
  });
}

await runChecks();
