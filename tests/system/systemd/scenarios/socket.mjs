// With socket activation, every way of restarting or restoring returns on the socket's port.
import assert from "node:assert/strict";
import { block } from "../manual.mjs";
import { NODE_SETTINGS, installNode } from "../services.mjs";

const RESTARTS = [
  "systemctl restart tidings.socket tidings",
  "systemctl restart tidings tidings.socket",
  "systemctl restart tidings.socket",
  "systemctl stop tidings.socket tidings; systemctl start tidings",
  "systemctl kill --signal KILL tidings",
  // The first connection starts the node.
  "systemctl stop tidings",
];

export default async function (vm) {
  const node = await installNode(vm);
  await vm.run("systemctl enable --now tidings");
  const auth = await node.logIn("ann");
  const expectPort443 = async () => {
    await vm.run("curl -fsS 127.0.0.1:443/health/live");
    await node.waitUntilHealthy();
    (await node.connect(auth, 443)).close();
    assert.equal(await vm.run("ss -Hltn sport = 8080"), "");
  };
  await vm.run(block("socket"));
  (await node.connect(auth)).close();
  await vm.editUnit("tidings.socket", block("port-443"));
  for (const command of RESTARTS) {
    await vm.run(command);
    await expectPort443();
  }

  // No request is refused during a restart.
  await vm.run("systemctl restart tidings & while kill -0 $!; do curl -sS 127.0.0.1:443/health; done; wait $!");
  await expectPort443();

  await vm.run(block("key") + block("backup"));
  // On a slow machine, the history is reset after the node has become ready, and so counts as interrupted.
  assert.match(await vm.run(block("restore")), /restored.*^(ok|degraded: history_interrupted)$.*shop/ms);
  await expectPort443();

  await vm.append(NODE_SETTINGS, "mistake = 1");
  await vm.runFailing("systemctl restart tidings");
  await vm.run(`sed -i /mistake/d ${NODE_SETTINGS}; systemctl restart tidings.socket tidings`);
  await expectPort443();

  await deploy(vm, expectPort443);
  await vm.reboot();
  await expectPort443();
}

async function deploy(vm, expectPort443) {
  const command = "tidings-deploy --env-file staging";
  // The script must parse the escape and the line ending as systemd does.
  const valid = 'SESSION_SECRET="0123456789\\\\abcdef"\r\n';
  await vm.write("/root/staging", valid);
  assert.equal((await vm.run(command)).match(/✓/g).length, 7);
  await vm.run("cp staging valid; cmp valid /etc/tidings/environment; ls /var/backups/tidings/before-*");
  await expectPort443();

  // The settings are valid, but the service may not bind this port.
  await vm.append("/root/staging", "TIDINGS_LISTEN__PRIVATE=127.0.0.1:81");
  const { code, output } = await vm.attempt(command);
  assert.equal(code, 1, output);
  assert.match(output, /✗.*✓ the node runs as before/s);
  await vm.run("cmp valid /etc/tidings/environment");
  await expectPort443();
}
