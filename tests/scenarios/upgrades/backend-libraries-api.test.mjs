// Each method of `Api` with nodes of 0.5.0.
// needs: long, previous=ae2b5725, nodes=4
process.env.TIDINGS_BINARY = process.env.TIDINGS_PREVIOUS;
await import("../backend-libraries/api.test.mjs");
