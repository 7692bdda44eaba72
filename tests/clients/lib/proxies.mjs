// Real nginx and Caddy with the configurations of docs/proxies.md. They serve `site.pem` and `site.key`.
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { spawnChild } from "./node.mjs";

export const MANUAL = readFileSync(new URL("../../../docs/proxies.md", import.meta.url), "utf8");

const readExample = (language, node) =>
  MANUAL.split(`\`\`\`${language}\n`)[1].split("```")[0].replace("127.0.0.1:8080", node.addresses.public);

function findServer(name, directory) {
  const unpacked = fileURLToPath(new URL(`../../../.tools/${name}/usr/${directory}/${name}`, import.meta.url));
  return existsSync(unpacked) ? unpacked : name;
}

export function configureNginx(home, servers) {
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path temp;`).join(" ");
  writeFileSync(join(home, "nginx.conf"), `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${paths} ${servers} }`);
  return [findServer("nginx", "sbin"), ["-p", home, "-c", "nginx.conf", "-e", "stderr"]];
}

export const renderNginxSite = (node, port) =>
  readExample("nginx", node).replace("listen 443", `listen ${node.host}:${port}`).replaceAll("/etc/ssl/live.example.com", "site");

export function configureCaddy(home, site) {
  writeFileSync(join(home, "Caddyfile"), `{\nadmin off\nauto_https off\n}\n${site}`);
  return [findServer("caddy", "bin"), ["run"]];
}

export const renderCaddySite = (node, port) =>
  readExample("caddyfile", node).replace("live.example.com {", `:${port} {\nbind ${node.host}\ntls site.pem site.key`);

/** Starts a program, and collects what it prints in `output`. */
export function run(defer, home, program, args) {
  const child = spawnChild(program, args, { cwd: home, env: { PATH: process.env.PATH, HOME: home } });
  defer(() => child.kill("SIGKILL"));
  child.output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (child.output += chunk));
  return child;
}
