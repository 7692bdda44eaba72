// Summarizes mocha's JSON report of an official suite: `node left.mjs MODE REPORT`. The cases that cannot pass are listed
// here with the reason. Any other failure fails the run.
import { readFileSync } from "node:fs";

const LAST_POLL = "A node forgets a session that breaks the protocol at once; Socket.IO answers one more poll.";
const BROADCAST = "The node writes broadcasts, so a connection in the process sees no `packetCreate` for them.";
const PARSER = "The node closes a connection that sends an invalid packet; the server sees no `error` event before.";
const RACE = "The case expects three clients to connect in order, and at times also fails with Socket.IO alone.";
const REDIS = "The case calls the adapter's Redis clients.";

const EXPECTED_FAILURES = {
  server: {
    "should close the connection when receiving several CONNECT packets": LAST_POLL,
    "should close the connection when receiving an EVENT packet while not connected": LAST_POLL,
    "should close the connection when receiving an invalid packet": LAST_POLL,
    "should enable compression by default": BROADCAST,
    "should disable compression": BROADCAST,
    "should precompute the WebSocket frame when broadcasting": BROADCAST,
    "should not crash with raw binary": PARSER,
    "should handle empty binary packet": PARSER,
    "makes all socket instances in a room disconnect": RACE,
  },
  "server-adapter": { "makes all socket instances in a room disconnect": RACE },
  adapter: {
    "ignores messages from unknown channels": REDIS,
    "ignores messages from unknown channels (2)": REDIS,
  },
};

const [mode, report] = process.argv.slice(2);
const reasons = EXPECTED_FAILURES[mode] ?? {};
const { passes, failures, pending } = JSON.parse(readFileSync(report, "utf8"));
// A case can pass and then fail, for example by calling `done` twice.
const failed = new Map(failures.map((test) => [test.fullTitle, test]));
const passed = passes.filter((test) => !failed.has(test.fullTitle));

console.log(`${passed.length} of ${passed.length + failed.size} cases pass; the suite itself skips ${pending.length}.`);
for (const { title, err } of failed.values()) console.log(`- ${title}: ${reasons[title] ?? `UNEXPECTED: ${err.stack}`}`);
process.exit(passed.length > 0 && failures.every(({ title }) => title in reasons) ? 0 : 1);
