// Every route in the states that take minutes to reach.
// needs: long, namespaces
process.argv.push("--slow");
await import("./routes.test.mjs");
