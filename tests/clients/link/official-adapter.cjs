// Runs the cases of `@socket.io/redis-adapter` with `createAdapter()`. tests/scripts/official-package copies this file beside them.
const { createAdapter } = require("@tidings/socket.io");
const { startNode } = require("./official-node.cjs");

const node = startNode();

/** Returns an adapter and its clean-up. There is nothing to clean up, because the link ends with its server. */
const setup = () => [createAdapter({ ...node, requestsTimeout: 1000 }), () => {}];

require("./test/index.ts").testSuite(setup);
require("./test/specifics.ts").testSuite(setup, "redis@5", false);
