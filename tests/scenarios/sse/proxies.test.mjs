// The configurations of docs/proxies.md pass events on at once, and end a stream that its client has closed.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import WebSocket from "ws";
import { untilListening } from "../../clients/lib/addresses.mjs";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, createTempDir, startNode } from "../../clients/lib/node.mjs";
import { configureCaddy, configureNginx, MANUAL, renderCaddySite, renderNginxSite, run } from "../../clients/lib/proxies.mjs";

const PORT = 8443;
// A ping would make the proxy notice the close, whatever its settings.
const SETTINGS = 'engine.ping_interval = "5m"\nhttp.trusted_proxies = ["127.0.0.0/8"]\n';

/** Each writes its configuration to `home`, and returns its program and arguments. */
const PROXIES = {
  nginx: (home, node) => configureNginx(home, renderNginxSite(node, PORT)),

  "nginx behind an nginx that buffers": (home, node) => configureNginx(home, `${renderNginxSite(node, PORT + 1)}
    server {
      listen ${node.host}:${PORT} ssl http2;
      ssl_certificate site.pem;
      ssl_certificate_key site.key;
      location / { proxy_pass https://${node.host}:${PORT + 1}; proxy_http_version 1.1; }
    }`),

  caddy: (home, node) => configureCaddy(home, renderCaddySite(node, PORT)),
};

for (const [name, configure] of Object.entries(PROXIES)) {
  check(name, async (defer) => {
    const node = await startNode(defer, SETTINGS, { hasFixedPorts: true });
    const home = createTempDir("proxy-");
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout site.key -out site.pem -subj /CN=proxy";
    execFileSync("openssl", [...request.split(" "), "-addext", `subjectAltName=IP:${node.host}`], { cwd: home, stdio: "pipe" });
    const proxy = run(defer, home, ...configure(home, node));
    await untilListening(node.host, PORT);
    const url = `https://${node.host}:${PORT}/events?token=${(await node.session("ann")).sessionID}`;
    const countStreams = async () => (await node.api("GET", "/sockets")).sockets.length;

    // The path of a client with `addTrailingSlash: false`.
    const handshake = run(defer, home, "curl", ["-sS", "--cacert", "site.pem", `https://${node.host}:${PORT}/socket.io?EIO=4&transport=polling`]);
    await until(() => `a session opens\n${handshake.output}`, () => handshake.output.startsWith('0{"sid"'), 30_000);

    for (const version of ["1.1", "2"]) {
      const options = `-sSNi --http${version} --cacert site.pem`;
      const reader = run(defer, home, "curl", [...options.split(" "), url]);
      await until(() => `the stream opens\n${reader.output}${proxy.output}`, () => reader.output.includes('"connect"'), 30_000);
      assert.ok(reader.output.includes(`HTTP/${version} 200`), reader.output);
      await node.emit("user:ann", "unbuffered");
      await until("the event arrives", () => reader.output.includes("unbuffered"));
      assert.equal(await countStreams(), 1);
      reader.kill();
      await until("the stream ends at the node", async () => (await countStreams()) === 0);
    }

    const probe = run(defer, home, "curl", ["-sS", "--cacert", "site.pem", `https://${node.host}:${PORT}/health/ready`]);
    await once(probe, "close");
    assert.equal(JSON.parse(probe.output).status, (await (await fetch(`${node.url}/health/ready`)).json()).status);
  });
}

check("a server can link through the API's proxy", async (defer) => {
  const node = await startNode(defer, SETTINGS, { hasFixedPorts: true });
  const home = createTempDir("proxy-");
  const [map] = MANUAL.match(/^map [^}]*}/m);
  const location = MANUAL.match(/^location \/api\/[^}]*}/m)[0].replace("http://127.0.0.1:8081", node.privateUrl);
  run(defer, home, ...configureNginx(home, `${map} server { listen ${node.host}:${PORT}; ${location} }`));
  await untilListening(node.host, PORT);
  const link = new WebSocket(`ws://${node.host}:${PORT}/api/v1/link`, { headers: { authorization: `Bearer ${API_KEY}` } });
  defer(() => link.terminate());
  await once(link, "open");
});

await runChecks();
