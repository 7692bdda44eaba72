// Broadcasts keep their order with room changes when a server is linked to every node.
// needs: nodes=3
process.argv.push("--all-nodes");
await import("./room-order.test.mjs");
