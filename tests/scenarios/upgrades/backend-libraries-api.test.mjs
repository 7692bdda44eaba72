// Each method of `Api` with nodes of 0.2.0.
// needs: long, previous=3fb86e2d
process.env.TIDINGS_BINARY = process.env.TIDINGS_PREVIOUS;
await import("../backend-libraries/api.test.mjs");
