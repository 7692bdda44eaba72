// A reload applies a file that was replaced under its old path, or says that it needs a restart.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { createTempDir, Node } from "../../clients/lib/node.mjs";
import { createKey } from "../../clients/lib/tokens.mjs";

const CONFIG = `
  tls = { cert = "tls.pem", key = "tls.key" }
  cluster = { key = "cluster.key", listen = "127.0.0.1:0", size = 1 }
  mongodb.uri = "mongodb://127.0.0.1:1/app?tls=true&tlsCAFile=mongodb-ca.pem&tlsCertificateKeyFile=mongodb.pem"
  hooks = [{ url = "https://127.0.0.1:1/", events = ["say"], secret_file = "hook.secret", ca = "hook-ca.pem" }]
  auth.forward = { url = "https://127.0.0.1:1/", ca = "forward-ca.pem" }
  auth.jwt = [
    { public_key = "jwt.pem", issuer = "own", user_prefix = "own-" },
    { issuer = "https://127.0.0.1:1", audience = "app", ca = "issuer-ca.pem", user_prefix = "id-" },
  ]`;

/** The setting that a reload names for each file. */
const SETTINGS_NEEDING_RESTART = {
  "jwt.pem": "auth.jwt.public_key",
  "issuer-ca.pem": "auth.jwt.ca",
  "forward-ca.pem": "auth.forward.ca",
  "hook-ca.pem": "hooks.ca",
  "hook.secret": "hooks",
  "cluster.key": "cluster.key",
  "mongodb-ca.pem": "mongodb.uri",
  "mongodb.pem": "mongodb.uri",
};

/** Returns new contents for each file. */
function createFiles() {
  const cwd = createTempDir("keys-");
  const options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key -out cert";
  execFileSync("openssl", options.split(" "), { cwd, stdio: "pipe" });
  const [key, cert] = ["key", "cert"].map((name) => readFileSync(join(cwd, name), "utf8"));
  return {
    ...Object.fromEntries(["issuer", "forward", "hook", "mongodb"].map((name) => [`${name}-ca.pem`, cert])),
    "tls.pem": cert,
    "tls.key": key,
    "mongodb.pem": cert + key,
    "jwt.pem": createKey("ES256").pem,
    "hook.secret": randomBytes(24).toString("hex"),
    "cluster.key": randomBytes(24).toString("hex"),
  };
}

check("reload names each replaced file, and doctor the pending restart", async (defer) => {
  const [old, next] = [createFiles(), createFiles()];
  const node = await new Node(defer, CONFIG, { files: old }).start();
  const write = (name, files) => writeFileSync(join(node.home, name), files[name]);
  const reload = async () => JSON.parse((await node.run(["reload", "--json"])).stdout);
  for (const [name, setting] of Object.entries(SETTINGS_NEEDING_RESTART)) {
    write(name, next);
    assert.deepEqual([(await reload()).restart, (await reload()).restart], [[setting], [setting]], name);
    write(name, old);
  }
  write("jwt.pem", next);
  await reload();
  // These settings name no servers, which doctor would wait for.
  writeFileSync(join(node.home, "plain.toml"), "");
  const doctor = async () => (await node.run(["doctor", "--config", "plain.toml"])).stdout.replaceAll(/\s+/g, " ");
  assert.match(await doctor(), /need a restart: auth\.jwt\.public_key/);

  write("jwt.pem", old);
  for (const name of ["tls.pem", "tls.key"]) write(name, next);
  const { applied, restart } = await reload();
  assert.deepEqual([applied, restart], [["tls.cert", "tls.key"], []]);
  assert.deepEqual((await reload()).applied, []);
  assert.doesNotMatch(await doctor(), /need a restart/);
});

await runChecks();
