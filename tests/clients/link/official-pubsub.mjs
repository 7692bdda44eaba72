// Runs a command with the URLs of new nodes in PUBSUB_URLS: node official-pubsub.mjs NODE_COUNT COMMAND...
import { atExit, BACKPLANE, spawnChild, startCluster } from "../lib/node.mjs";

const [count, command, ...args] = process.argv.slice(2);
const nodes = await startCluster(atExit, Number(count), "", BACKPLANE);
const env = { ...process.env, PUBSUB_URLS: nodes.map(({ pubsubUrl }) => pubsubUrl).join() };
spawnChild(command, args, { env, stdio: "inherit" }).on("exit", (code) => process.exit(code ?? 1));
