// Retries of the backend libraries with nodes of 0.2.0.
// needs: long, previous=3fb86e2d
process.env.TIDINGS_BINARY = process.env.TIDINGS_PREVIOUS;
await import("../backend-libraries/failover.test.mjs");
