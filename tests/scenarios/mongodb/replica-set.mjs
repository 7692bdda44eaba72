// Replica sets with TLS, and faults to inject into them.
import { execFileSync } from "node:child_process";
import { appendFileSync, readFileSync } from "node:fs";
import { MongoClient } from "mongodb";
import { newHost } from "../../clients/lib/addresses.mjs";
import { until } from "../../clients/lib/check.mjs";
import { createTempDir, spawnChild } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";

/** @typedef {(cleanup: () => void) => void} Defer */

const PORT = 27117;

/** @type {(what: string, probe: () => unknown) => Promise<unknown>} */
export const waitFor = (what, probe) => until(what, probe, 60_000, 50);

/** @param {string[]} hosts */
function createCertificates(hosts) {
  const cwd = createTempDir("mongod-tls-");
  const names = hosts.map((host) => `IP:${host}`).join();
  const extensions = `-addext basicConstraints=CA:FALSE -addext subjectAltName=${names}`;
  for (const args of [
    "-subj /CN=ca -keyout ca.key -out ca.pem",
    `-subj /O=db/CN=db -CA ca.pem -CAkey ca.key -keyout db.key -out db.pem ${extensions}`,
  ]) {
    execFileSync("openssl", `req -x509 -newkey rsa:2048 -nodes ${args}`.split(" "), { cwd, stdio: "ignore" });
  }
  appendFileSync(`${cwd}/db.pem`, readFileSync(`${cwd}/db.key`));
  return { ca: `${cwd}/ca.pem`, certificate: `${cwd}/db.pem` };
}

/** @param {Defer} defer */
export async function startReplicaSet(defer, size = 1) {
  const hosts = Array.from({ length: size }, newHost);
  const { ca, certificate } = createCertificates(hosts);
  const args = `--replSet test --port ${PORT} --oplogSize 64 --nounixsocket --setParameter enableTestCommands=1
    --tlsMode requireTLS --tlsAllowConnectionsWithoutCertificates`.split(/\s+/);
  args.push("--tlsCAFile", ca, "--tlsCertificateKeyFile", certificate);
  const children = hosts.map((host) => {
    const own = ["--bind_ip", host, "--dbpath", createTempDir("mongod-")];
    return spawnChild(findTool("mongod/bin/mongod"), [...args, ...own], { stdio: "ignore" });
  });
  for (const child of children) defer(() => child.kill("SIGKILL"));

  const addresses = hosts.map((host) => `${host}:${PORT}`);
  const tls = `tls=true&tlsCAFile=${ca}`;
  for (const address of addresses) {
    const member = await MongoClient.connect(`mongodb://${address}/admin?directConnection=true&${tls}`);
    const members = addresses.map((host, _id) => ({ _id, host }));
    if (address === addresses.at(-1)) await member.db().command({ replSetInitiate: { _id: "test", members } });
    await member.close();
  }
  const uri = `mongodb://${addresses.join()}/app?replicaSet=test&${tls}`;
  const options = { serverSelectionTimeoutMS: 60_000, connectTimeoutMS: 5000, heartbeatFrequencyMS: 1000 };
  const client = await MongoClient.connect(uri, options);
  defer(() => void client.close().catch(() => {}));
  const admin = client.db("admin");
  await client.db().createCollection("trades", { writeConcern: { w: size } });
  return {
    uri,
    members: children,
    db: client.db(),
    trades: client.db().collection("trades"),
    findPrimary: async () => children[addresses.indexOf((await admin.command({ hello: 1 })).primary)],
    /**
     * Sets the primary's `failCommand` fail point for nodes. Returns a function that waits for its nth hit.
     * @param {unknown} mode
     * @param {object} data
     */
    async fail(mode, data) {
      const name = "failCommand";
      const { count } = await admin.command({ configureFailPoint: name, mode, data: { appName: "tidings", ...data } });
      return (hits = 1) => admin.command({ waitForFailPoint: name, timesEntered: count + hits, maxTimeMS: 60_000 });
    },
  };
}
