// Follows the manual from the installation of the node's package to its removal.
import assert from "node:assert/strict";
import { block } from "../manual.mjs";
import { NODE_SETTINGS } from "../services.mjs";

export default async function (vm) {
  // The only route leads to QEMU, which forwards nothing but the exchange's port.
  assert.match(await vm.run("ip route"), /^10\.0\.2\.0\/24 .*$/);
  await install(vm);
  await runCommands(vm);
  await pasteSettings(vm);
  await addClusterKey(vm);
  await remove(vm);
  await installByHand(vm);
}

async function install(vm) {
  const output = await vm.run(block("debian"));
  assert.match(output, / {2}tidings check\s+systemctl enable --now tidings/);
  assert.match(output, /^ok$/m);
  await vm.run(`ls /usr/share/man/man1/tidings{,-serve,-user-add}.1.gz
    bash -n /usr/share/bash-completion/completions/tidings`);
  assert.equal(await vm.run(`stat --format '%U:%G %a' ${NODE_SETTINGS}`), "root:tidings 640");
  assert.equal(await vm.run(`stat --format %U /proc/${await vm.property("tidings", "MainPID")}`), "tidings");
}

async function runCommands(vm) {
  assert.match(await vm.run(block("key")), /tk_/);
  assert.match(await vm.run(block("metrics")), /HELP tidings_/);
  await vm.run("systemctl stop tidings");
  assert.match(await vm.run(block("key")), /tk_/);
  assert.match(await vm.run(block("backup")), /is intact/);
  assert.equal(await vm.run("find /var/lib/tidings /var/backups/tidings -user root"), "");
}

async function pasteSettings(vm) {
  assert.ok(Number(await vm.run(`wc --lines <${NODE_SETTINGS}`)) < 40, "the settings file is long");
  await vm.append(NODE_SETTINGS, 'limits.memory = "512MiB"\nnode.name = "one"\ncluster.advertise = "10.0.2.15"');
  await vm.run(`cp ${NODE_SETTINGS} without-tls.toml`);
  await vm.append(NODE_SETTINGS, block("acme"));
  await vm.run(`tidings check; cp without-tls.toml ${NODE_SETTINGS}`);

  await vm.append(NODE_SETTINGS, block("tls"));
  const lineage = "/etc/letsencrypt/live/live.example.com";
  await vm.run(`install -d -m 700 ${lineage}
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
      -addext subjectAltName=DNS:localhost -keyout ${lineage}/privkey.pem -out ${lineage}/fullchain.pem`);
  await vm.write("/etc/letsencrypt/renewal-hooks/deploy/tidings", block("certbot-hook"));
  await vm.run(block("certbot"));
  await vm.run(`systemctl restart tidings; curl -fsS --cacert ${lineage}/fullchain.pem https://localhost:8080/health`);
}

async function addClusterKey(vm) {
  await vm.run(block("credstore"));
  assert.match(await vm.run("systemctl restart tidings; tidings cluster status"), /10\.0\.2\.15:7946/);
  const credential = "/run/credentials/tidings.service/cluster.key";
  const secret = await vm.run(`sed -n 2p ${credential}`);
  assert.ok(!(await vm.journal("-u tidings")).includes(secret), "the log shows the cluster key");
  assert.match(await vm.runFailing(`runuser -u nobody -- cat ${credential}`), /Permission denied/);
}

async function remove(vm) {
  await vm.run(`systemctl enable tidings.socket; dpkg --remove tidings; ls ${NODE_SETTINGS} /var/lib/tidings/store`);
  assert.equal(await vm.run("ss -Hltn sport = 8080"), "");
  await vm.run("dpkg --purge tidings");
  const left = await vm.run("find /etc /usr /var -name '*tidings*' | sort");
  const operatorFiles = ["/etc/credstore/tidings.cluster.key", "/etc/letsencrypt/renewal-hooks/deploy/tidings"];
  assert.deepEqual(left.split("\n"), [...operatorFiles, "/var/backups/tidings"]);
}

async function installByHand(vm) {
  await vm.run("rm -r /etc/credstore /var/backups/tidings; userdel tidings");
  await vm.run(block("other-linux"));
  assert.equal(await vm.run("tidings health"), "ok");
}
