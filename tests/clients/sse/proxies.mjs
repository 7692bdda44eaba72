// The configurations of docs/proxies.md pass events on at once, and end a stream that its client has closed.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import WebSocket from "ws";
import { untilListening } from "../lib/addresses.mjs";
import { check, once, runChecks, until } from "../lib/check.mjs";
import { API_KEY, createTempDir, spawnChild, startNode } from "../lib/node.mjs";

const PORT = 8443;
const MANUAL = readFileSync(new URL("../../../docs/proxies.md", import.meta.url), "utf8");
// A ping would make the proxy notice the close, whatever its settings.
const SETTINGS = 'engine.ping_interval = "5m"\nhttp.trusted_proxies = ["127.0.0.0/8"]\n';

const readExample = (language, node) =>
  MANUAL.split(`\`\`\`${language}\n`)[1].split("```")[0].replace("127.0.0.1:8080", node.addresses.public);

function findServer(name, directory) {
  const unpacked = fileURLToPath(new URL(`../../../.tools/${name}/usr/${directory}/${name}`, import.meta.url));
  return existsSync(unpacked) ? unpacked : name;
}

function configureNginx(home, servers) {
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path temp;`).join(" ");
  writeFileSync(join(home, "nginx.conf"), `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${paths} ${servers} }`);
  return [findServer("nginx", "sbin"), ["-p", home, "-c", "nginx.conf", "-e", "stderr"]];
}

const renderNginxSite = (node, port) =>
  readExample("nginx", node).replace("listen 443", `listen ${node.host}:${port}`).replaceAll("/etc/ssl/live.example.com", "site");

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

  caddy(home, node) {
    const site = readExample("caddyfile", node).replace("live.example.com {", `:${PORT} {\nbind ${node.host}\ntls site.pem site.key`);
    writeFileSync(join(home, "Caddyfile"), `{\nadmin off\nauto_https off\n}\n${site}`);
    return [findServer("caddy", "bin"), ["run"]];
  },
};

/** Starts a program, and collects what it prints in `output`. */
function run(defer, home, program, args) {
  const child = spawnChild(program, args, { cwd: home, env: { PATH: process.env.PATH, HOME: home } });
  defer(() => child.kill("SIGKILL"));
  child.output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (child.output += chunk));
  return child;
}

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
