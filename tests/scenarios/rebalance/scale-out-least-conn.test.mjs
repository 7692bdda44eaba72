// Three nodes grow to six behind nginx with `least_conn`.
// needs: long, namespaces, nodes=6
process.argv.push("--method=least_conn");
await import("./scale-out.test.mjs");
