// Retries of the backend libraries with nodes of 0.4.0.
// needs: long, previous=85957f34
process.env.TIDINGS_BINARY = process.env.TIDINGS_PREVIOUS;
await import("../backend-libraries/failover.test.mjs");
