// What doctor says about certificates from a private CA that rustls cannot verify.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { createTempDir, Node } from "../../clients/lib/node.mjs";

/** Starts an HTTPS server. Returns its address, and the file of the CA that has signed its certificate. */
async function startServer(defer, { curve = "P-256", digest = "sha256", isCa = false }) {
  const cwd = createTempDir("ca-");
  const request = (options) => execFileSync("openssl", `req -x509 -nodes -newkey ec ${options}`.split(" "), { cwd, stdio: "pipe" });
  request(`-pkeyopt ec_paramgen_curve:${curve} -subj /CN=ca -keyout ca.key -out ca.pem`);
  request(
    `-pkeyopt ec_paramgen_curve:P-256 -subj /CN=server -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key -${digest} ` +
      `-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:${isCa}`,
  );
  const [key, cert] = ["key", "cert"].map((name) => readFileSync(`${cwd}/${name}.pem`));
  const server = createServer({ key, cert, ciphers: "DEFAULT:@SECLEVEL=0" });
  defer(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { server, address: `127.0.0.1:${server.address().port}`, ca: `${cwd}/ca.pem` };
}

for (const [mistake, options, cause] of [
  ["a CA with secp256k1", { curve: "secp256k1" }, /unsupported signature, such as SHA-1 or secp256k1/],
  ["a CA that signs with SHA-1", { digest: "sha1" }, /unsupported signature, such as SHA-1/],
  ["a server with a CA's certificate", { isCa: true }, /basicConstraints=CA:false/],
]) {
  check(`${mistake} is named as the cause`, async (defer) => {
    const { address, ca } = await startServer(defer, options);
    for (const [config, ...args] of [
      [`auth.jwt = { issuer = "https://${address}", audience = "shop", ca = "${ca}" }`],
      [`mongodb.uri = "mongodb://${address}/app?tls=true&tlsCAFile=${ca}&serverSelectionTimeoutMS=2000"`],
      ["", "--url", `https://${address}`],
    ]) {
      const { stdout } = await new Node(defer, config, { env: { SSL_CERT_FILE: ca } }).run(["doctor", ...args]);
      assert.match(stdout, cause);
      assert.doesNotMatch(stdout, /algorithm_id|OtherError/);
    }
  });
}

check("a CA with P-521 and SHA-512 is trusted", async (defer) => {
  const { server, address, ca } = await startServer(defer, { curve: "P-521", digest: "sha512" });
  const paths = [];
  server.on("request", ({ url }, response) => (paths.push(url), response.writeHead(404).end()));
  await new Node(defer, `auth.jwt = { issuer = "https://${address}", audience = "shop", ca = "${ca}" }`).run(["doctor"]);
  assert.equal(paths[0], "/.well-known/openid-configuration");
});

await runChecks();
