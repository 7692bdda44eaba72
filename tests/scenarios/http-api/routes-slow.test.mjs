// Every route in the states that take minutes to reach.
// needs: long, namespaces, cores=2, nodes=8
process.argv.push("--slow");
await import("./routes.test.mjs");
