// A real nginx in front of a cluster.
import { once } from "node:events";
import { existsSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { until } from "./check.mjs";
import { createTempDir, spawnChild } from "./node.mjs";

const UNPACKED = fileURLToPath(new URL("../../../.tools/nginx/usr/sbin/nginx", import.meta.url));
const NGINX = existsSync(UNPACKED) ? UNPACKED : "nginx";

const renderConfig = (port, method, nodes) => `
daemon off;
pid nginx.pid;
worker_rlimit_nofile 16384;
events { worker_connections 16384; }
http {
  access_log off;
  ${["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path temp;`).join(" ")}
  map $http_upgrade $connection_upgrade { default upgrade; '' ''; }
  upstream nodes {
    ${method ? `${method};` : ""}
    ${nodes.map((node) => `server ${node.addresses.public} max_fails=0;`).join(" ")}
    keepalive 64;
  }
  server {
    listen 127.0.0.1:${port};
    location = /nodes { return 200 ${nodes.length}; }
    location / {
      proxy_pass http://nodes;
      proxy_http_version 1.1;
      proxy_set_header Upgrade $http_upgrade;
      proxy_set_header Connection $connection_upgrade;
      proxy_buffering off;
      proxy_read_timeout 120s;
    }
  }
}`;

async function findFreePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** Starts nginx with a balancing `method`, by default round-robin. `reload` applies additions to `nodes`. */
export async function startNginx(defer, nodes, method) {
  const [home, port] = [createTempDir("nginx-"), await findFreePort()];
  const url = `http://127.0.0.1:${port}`;
  const configure = () => writeFileSync(join(home, "nginx.conf"), renderConfig(port, method, nodes));
  const listsAll = () => fetch(`${url}/nodes`).then(async (it) => (await it.json()) === nodes.length, () => false);
  configure();
  // Unlike SIGKILL, SIGTERM also ends the workers.
  const args = ["-p", home, "-c", "nginx.conf", "-e", "error.log"];
  const child = spawnChild(NGINX, args, { stdio: "inherit", killSignal: "SIGTERM" });
  defer(() => child.kill());
  await until("nginx listens", listsAll);
  const reload = async () => {
    configure();
    child.kill("SIGHUP");
    await until("nginx has reloaded", listsAll);
  };
  return { url, reload };
}
