// Runs the arm64 program in TIDINGS_BINARY under QEMU. Apple's and the Raspberry Pi 5's kernels have pages of 16 KiB,
// and some servers' of 64 KiB. An allocator that assumes 4 KiB does not survive those.
import assert from "node:assert/strict";
import { chmodSync } from "node:fs";
import { resolve } from "node:path";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe, takeOffline } from "../../clients/lib/clients.mjs";
import { Node } from "../../clients/lib/node.mjs";

const CONFIG = `[channels.orders]
rooms = ["orders:{user}"]
class = "recoverable"
`;

for (const pageSize of [4096, 16_384, 65_536]) {
  check(`with pages of ${pageSize} bytes, a missed event survives a restart`, async (defer) => {
    const emulated = `#!/bin/sh\nexec qemu-aarch64 -p ${pageSize} '${resolve(process.env.TIDINGS_BINARY)}' "$@"\n`;
    const node = new Node(defer, CONFIG, { files: { emulated } });
    node.program = `${node.home}/emulated`;
    chmodSync(node.program, 0o700);
    await node.start();
    const socket = await connectClient(node, await node.session("ann"));
    await subscribe(socket, "orders");
    await node.emit("orders:ann", "seen");
    await until("the first event", () => socket.notes.length === 1);
    await takeOffline(node, socket);
    await node.emit("orders:ann", "missed");
    await node.restart("SIGTERM");
    await reconnect(node, socket);
    await until("the missed event", () => socket.notes.length === 2);
    assert.deepEqual([socket.recovered, socket.notes], [true, ["seen", "missed"]]);
  });
}

await runChecks();
