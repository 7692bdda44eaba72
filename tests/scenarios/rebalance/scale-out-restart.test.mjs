// Three nodes grow to six with `cluster.rebalance_on_join`, and one restarts during the rebalance.
// needs: long, namespaces, nodes=6
process.argv.push("--restart");
await import("./scale-out.test.mjs");
