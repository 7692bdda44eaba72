// A real Redis server, to compare nodes with.
import { newHost, PORTS, untilListening } from "./addresses.mjs";
import { API_KEY, createTempDir, spawnChild } from "./node.mjs";
import { findTool } from "./tools.mjs";

export async function startRedis() {
  const host = newHost();
  const args = ["--bind", host, "--port", PORTS.pubsub, "--save", "", "--dir", createTempDir("redis-"), "--requirepass", API_KEY];
  spawnChild(findTool("bin/redis-server"), args, { stdio: ["ignore", "ignore", "inherit"] });
  await untilListening(host, PORTS.pubsub);
  return { host, pubsubUrl: `redis://:${API_KEY}@${host}:${PORTS.pubsub}` };
}
