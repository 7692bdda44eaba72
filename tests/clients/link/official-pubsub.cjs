// Runs the suite of the unmodified `@socket.io/redis-adapter`. Its servers take the nodes of PUBSUB_URLS in turn.
const urls = process.env.PUBSUB_URLS.split(",");
let serverCount = 0;
globalThis.nextUrl = () => urls[serverCount++ % urls.length];

require("./test/test-runner.ts");
require("./test/custom-parser.ts");
