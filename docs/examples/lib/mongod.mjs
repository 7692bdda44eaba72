// Runs MongoDB on a free loopback port. The server and its data last as long as this process.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MongoClient } from "mongodb";

const PROGRAM = process.env.MONGOD ?? "mongod";
const OPTIONS = "--replSet example --oplogSize 64 --bind_ip 127.0.0.1 --nounixsocket".split(" ");

/** Starts a replica set of one member. @returns {Promise<string>} The connection string. */
export async function startMongod() {
  const port = await findFreePort();
  const directory = mkdtempSync(join(tmpdir(), "tidings-example-"));
  const child = spawn(PROGRAM, [...OPTIONS, "--port", String(port), "--dbpath", directory], {
    stdio: ["ignore", "ignore", "inherit"],
  });
  process.on("exit", () => {
    child.kill("SIGKILL");
    rmSync(directory, { recursive: true, force: true, maxRetries: 3 });
  });
  await once(child, "spawn").catch(({ code }) => {
    throw new Error(`cannot run ${PROGRAM} (${code}); install MongoDB, or set MONGOD`);
  });

  const host = `127.0.0.1:${port}`;
  const replSetInitiate = { _id: "example", members: [{ _id: 0, host }] };
  await runCommand(`mongodb://${host}/?directConnection=true`, { replSetInitiate });
  const url = `mongodb://${host}/example?replicaSet=example`;
  await runCommand(url, { ping: 1 }); // waits for a primary
  console.log(`Started MongoDB at ${url}`);
  return url;
}

/** @param {string} url @param {object} command */
async function runCommand(url, command) {
  const client = await MongoClient.connect(url);
  await client.db("admin").command(command).finally(() => client.close());
}

/** @returns {Promise<number>} */
async function findFreePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}
