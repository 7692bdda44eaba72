// Numbered events of the backend libraries, through crashes, with nodes of 0.5.0.
// needs: long, previous=ae2b5725, nodes=3
process.env.TIDINGS_BINARY = process.env.TIDINGS_PREVIOUS;
await import("../backend-libraries/crashes.test.mjs");
