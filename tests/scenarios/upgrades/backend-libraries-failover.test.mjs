// Retries of the backend libraries with nodes of 0.5.0.
// needs: long, previous=ae2b5725
process.env.TIDINGS_BINARY = process.env.TIDINGS_PREVIOUS;
await import("../backend-libraries/failover.test.mjs");
