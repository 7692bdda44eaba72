// `tidings doctor --url` passes the configurations of docs/proxies.md, and names the line that a broken one lacks.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { newHost, untilListening } from "../../clients/lib/addresses.mjs";
import { check, once, runChecks } from "../../clients/lib/check.mjs";
import { createTempDir, spawnChild, startNode } from "../../clients/lib/node.mjs";
import { configureCaddy, configureNginx, renderCaddySite, renderNginxSite, run } from "../../clients/lib/proxies.mjs";

const PORT = 8443;
const DAY_MS = 86_400_000;
const PAGE = "https://app.example.com";
const TRUSTING = `http.trusted_proxies = ["127.0.0.0/8"]\nhttp.origins = ["${PAGE}"]\n`;
const WITHOUT_LOGINS = `${TRUSTING}auth.mode = "none"\n`;
const NGINX = { render: renderNginxSite, configure: configureNginx };
const CADDY = { render: renderCaddySite, configure: configureCaddy };

const CA_HOME = createTempDir("ca-");
const openssl = (line) => execFileSync("openssl", line.split(" "), { cwd: CA_HOME, stdio: "pipe" });
const requestFor = (name) => `req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ${name}.key -subj /CN=${name}`;
openssl(`${requestFor("root")} -x509 -out root.pem`);
openssl(`${requestFor("issuer")} -x509 -CA root.pem -CAkey root.key -out issuer.pem`);
writeFileSync(join(CA_HOME, "ca.cnf"), "[site]\ndatabase=index\nserial=serial\npolicy=any\ncopy_extensions=copy\n[any]\ncommonName=supplied\n");

/** Writes a 90-day certificate and its key to `home`. */
function issueCertificate(home, { name, daysLeft = 60, hasChain = true }) {
  const date = (days) => new Date(Date.now() + days * DAY_MS).toISOString().replace(/[-:T]|\.\d+/g, "");
  writeFileSync(join(CA_HOME, "index"), "");
  openssl(`${requestFor("site")} -addext subjectAltName=${name} -out site.csr`);
  const sign = "ca -batch -notext -config ca.cnf -name site -md sha256 -rand_serial -outdir . -cert issuer.pem -keyfile issuer.key";
  const leaf = openssl(`${sign} -in site.csr -startdate ${date(daysLeft - 90)} -enddate ${date(daysLeft)}`);
  writeFileSync(join(home, "site.pem"), `${leaf}${hasChain ? readFileSync(join(CA_HOME, "issuer.pem")) : ""}`);
  copyFileSync(join(CA_HOME, "site.key"), join(home, "site.key"));
}

/** Runs the command with settings that it must not read. */
async function doctor(args, variables = {}) {
  const env = { PATH: process.env.PATH, SSL_CERT_FILE: join(CA_HOME, "root.pem"), TIDINGS_CONFIG: "missing.toml", ...variables };
  const child = spawnChild(process.env.TIDINGS_BINARY, ["doctor", ...args], { env });
  const [[code], stdout, stderr] = await Promise.all([once(child, "close", 50_000), text(child.stdout), text(child.stderr)]);
  return { code, output: stdout + stderr };
}

const replacing = (pattern, replacement) => (site) => {
  const edited = site.replace(pattern, replacement);
  assert.notEqual(edited, site, `the manual has no ${pattern}`);
  return edited;
};
const without = (line) => replacing(new RegExp(`^ *${line}.*\n`, "m"), "");
const adding = (line) => replacing("proxy_http_version", `${line}\nproxy_http_version`);

/** Declares a check that the report has a line for each of `expected`, and no other problem or warning. */
function scenario(name, { proxy = NGINX, edit = (site) => site, settings = TRUSTING, certificate, origin, path = "" }, ...expected) {
  check(name, async (defer) => {
    const node = await startNode(defer, settings, { hasFixedPorts: true });
    const home = createTempDir("proxy-");
    issueCertificate(home, { name: `IP:${node.host}`, ...certificate });
    run(defer, home, ...proxy.configure(home, edit(proxy.render(node, PORT), node)));
    await untilListening(node.host, PORT);
    const { code, output } = await doctor(["--url", `https://${node.host}:${PORT}${path}`, ...(origin ? ["--origin", origin] : [])]);
    for (const pattern of [...expected, /skipped +other +not checked: logins/]) assert.match(output, pattern);
    const faults = output.match(/^(problem|warning).*/gm) ?? [];
    assert.deepEqual(faults.filter((line) => !expected.some((it) => it.test(line))), []);
    assert.equal(code, /^problem/m.test(output) ? 1 : 0);
  });
}

const ALL_OK = ["certificate", "polling", "websocket", "events", "forwarding", "origin"].map((it) => new RegExp(`ok +${it}`));
const onEveryRoute = (advice) => ["polling", "websocket", "events"].map((it) => new RegExp(`problem +${it}.*${advice}`));

scenario("nginx as documented", { origin: `${PAGE}/` }, ...ALL_OK, /skipped +buffering/);
scenario("nginx without Upgrade", { edit: without("proxy_set_header Upgrade") }, /problem +websocket.*header Upgrade/, /skipped +origin/);
scenario("nginx without Connection", { edit: without("proxy_set_header Connection") }, /problem +websocket.*header Connection/);
scenario("nginx without HTTP/1.1", { edit: without("proxy_http_version") }, /problem +websocket.*proxy_http_version/);
scenario("nginx without Host", { edit: without("proxy_set_header Host") }, /problem +forwarding.*header Host/);
scenario("nginx without the scheme", { edit: without("proxy_set_header X-Forwarded-Proto") }, /problem +forwarding.*X-Forwarded-Proto/);
scenario("nginx without proxy_pass", { edit: without("proxy_pass ") }, ...onEveryRoute("proxy_pass"));
scenario("nginx without /events", { edit: replacing("events$|", "") }, /problem +events.*location/);
scenario("nginx without ssl", { edit: replacing(" ssl http2", "") }, /problem +certificate.*ssl in the listen line/);
scenario("nginx with a wrong port", { edit: replacing(/:\d+ max_fails/, ":1 max_fails") }, ...onEveryRoute("502.*listen.public"));
scenario("nginx under a prefix", {
  edit: replacing(/location ~.*\n.*/, "location /live/ { proxy_pass http://tidings/;"), path: "/live/socket.io", origin: PAGE,
}, ...ALL_OK);
scenario("nginx on the application's host", {
  edit: replacing("events$|auth/|health(/|$)", "tidings/events$"),
  settings: `${TRUSTING}listen.sse_path = "/tidings/events"\n`,
}, /ok +events +\/tidings\/events/);
scenario("nginx that streams", { settings: WITHOUT_LOGINS }, /ok +events.*without buffering/);
scenario("nginx that buffers", {
  settings: WITHOUT_LOGINS, edit: replacing(/proxy_buffering .*/, "proxy_ignore_headers X-Accel-Buffering;"),
}, /problem +events.*proxy_buffering off/);

scenario("Caddy as documented", { proxy: CADDY, origin: PAGE }, ...ALL_OK);
scenario("Caddy without reverse_proxy", { proxy: CADDY, edit: replacing(/reverse_proxy[^}]*}/, "") }, ...onEveryRoute("reverse_proxy"));
scenario("Caddy without /events", { proxy: CADDY, edit: replacing(" /events", "") }, /problem +events.*path matcher/);
scenario("Caddy without /socket.io/", { proxy: CADDY, edit: replacing(" /socket.io/*", "") }, ...onEveryRoute("path matcher").slice(0, 2));
scenario("Caddy that is not trusted", { proxy: CADDY, settings: "" }, /problem +forwarding.*http.trusted_proxies/);

scenario("another name", { certificate: { name: "DNS:other.example" } }, /problem +certificate.*\[other.example\]/, /skipped +requests/);
scenario("no intermediate", { certificate: { hasChain: false } }, /problem +certificate.*fullchain/);
scenario("expired", { certificate: { daysLeft: -1 } }, /problem +certificate +expired at.*renew/);
scenario("about to expire", { certificate: { daysLeft: 2 } }, /warning +certificate.*expires at/, /ok +polling/);

scenario("an unlisted origin", { origin: "https://other.example" }, /problem +origin.*http.origins/);
// As in https://github.com/socketio/socket.io/issues/2671.
scenario("a second CORS header", { origin: PAGE, edit: adding(`add_header Access-Control-Allow-Origin ${PAGE};`) }, /problem +origin.*add_header/);
for (const [enabled, disabled] of [["polling", "websocket"], ["websocket", "polling"]]) {
  const settings = `${TRUSTING}engine.transports = ["${enabled}"]`;
  scenario(`only ${enabled}`, { settings, origin: PAGE }, new RegExp(`warning +${disabled}.*engine.transports`), /ok +origin/);
}

check("contacts only the given address", async (defer) => {
  const listen = async (server) => {
    defer(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${server.address().port}`;
  };
  let strayCount = 0;
  const location = await listen(createServer().on("connection", () => strayCount++));
  const url = await listen(createServer((_, response) => response.writeHead(302, { location }).end()));
  const { output } = await doctor(["--url", url, "--origin", location], { http_proxy: location, ALL_PROXY: location });
  assert.match(output, /problem +polling.*redirect/);
  assert.equal(strayCount, 0);
});

check("a closed port, as JSON", async () => {
  const { code, output } = await doctor(["--json", "--url", `https://${newHost()}:${PORT}`]);
  assert.deepEqual([code, ...JSON.parse(output).findings.map((it) => it.mark)], [1, "problem", "skipped", "skipped"]);
});

check("invalid arguments", async () => {
  const host = newHost();
  const urls = [host, `ftp://${host}`, `http://a:b@${host}`, `http://${host}:99999`, `http://${host}/?token=a`];
  const extras = [["--origin", "*"], ["--origin", `${PAGE}/page`], ["--config", "a.toml"]];
  for (const args of [["--origin", PAGE], ...urls.map((it) => ["--url", it]), ...extras.map((it) => ["--url", `http://${host}`, ...it])]) {
    assert.equal((await doctor(args)).code, 64, args.join(" "));
  }
});

await runChecks();
