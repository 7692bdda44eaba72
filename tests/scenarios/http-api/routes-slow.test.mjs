// Every route in the states that take minutes to reach.
// needs: long, namespaces, nodes=3
process.argv.push("--slow");
await import("./routes.test.mjs");
