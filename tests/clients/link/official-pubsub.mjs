// Runs a command with the URLs of new nodes in PUBSUB_URLS: node official-pubsub.mjs NODE_COUNT COMMAND...
import { createCluster, startAll, startProcess } from "../lib/backplane.mjs";

const [count, command, ...args] = process.argv.slice(2);
const nodes = await startAll(createCluster(Number(count)));
const env = { ...process.env, PUBSUB_URLS: nodes.map(({ pubsubUrl }) => pubsubUrl).join() };
startProcess(command, args, { env, stdio: "inherit" }).on("exit", (code) => process.exit(code ?? 1));
