// Starts nodes for the official suites. TIDINGS_BINARY is the daemon, and TIDINGS_SUITE a temporary directory.
const { spawn } = require("node:child_process");
const { mkdtempSync, readFileSync, writeFileSync } = require("node:fs");
const { join } = require("node:path");

const KEY = "key-of-the-official-suite";
const START_TIMEOUT_MS = 10_000;

const CONFIG = `
[node]
shards = 1
[listen]
public = "127.0.0.1:0"
private = "127.0.0.1:0"
[log]
level = "warn"
`;

const children = [];
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));

/** Returns the options that link a server to a new node. Blocks, because the suites create servers synchronously. */
function startNode(moreConfig = "") {
  const home = mkdtempSync(join(process.env.TIDINGS_SUITE, "node-"));
  writeFileSync(join(home, "tidings.toml"), CONFIG + moreConfig);
  const child = spawn(process.env.TIDINGS_BINARY, ["serve", "--config", join(home, "tidings.toml")], {
    env: { PATH: process.env.PATH, TIDINGS_API_KEY: KEY, TIDINGS_NODE__DATA_DIR: join(home, "data") },
    stdio: ["ignore", "ignore", "inherit"],
  });
  child.unref();
  children.push(child);
  const deadline = Date.now() + START_TIMEOUT_MS;
  for (;;) {
    try {
      const listening = JSON.parse(readFileSync(join(home, "data/listening.json"), "utf8"));
      return { tidings: `http://${listening.private}`, key: KEY };
    } catch (cause) {
      if (Date.now() > deadline) throw new Error("the node did not start", { cause });
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
    }
  }
}

module.exports = { startNode };
