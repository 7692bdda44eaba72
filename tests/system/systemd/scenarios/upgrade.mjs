// Upgrades an earlier package that has edited settings, an enabled socket and a client.
import assert from "node:assert/strict";
import { block } from "../manual.mjs";
import { API_KEY, NODE_PACKAGE, NODE_SETTINGS, NodeApi, expectNotes, reconnect } from "../services.mjs";

// A prompt would fail, because there is no input.
const UPGRADE = `dpkg --install ${NODE_PACKAGE}`;

export default async function (vm) {
  await vm.run(`dpkg --install old.deb
    sed -i 's/^window = .*/window = "1h"/' ${NODE_SETTINGS}; grep '^window = "1h"' ${NODE_SETTINGS}
    cp ${NODE_SETTINGS} edited.toml; echo TIDINGS_API_KEY=${API_KEY} >/etc/tidings/environment`);
  await vm.editUnit("tidings.socket", block("port-443"));
  await vm.run("systemctl enable --now tidings.socket; systemctl enable --now tidings");
  const node = new NodeApi(vm);
  const auth = await node.logIn("ann", { text: "x".repeat(15_000) });
  const client = await node.connect(auth, 443);
  await node.emit("trades:ann", "before");
  await expectNotes(client, ["before"]);

  // The earlier package's channel `watchlist` needs one of the changelog's steps. Until then, the node keeps running.
  const pid = await vm.property("tidings", "MainPID");
  assert.match(await vm.run(UPGRADE), /The node was not restarted.*watchlist/s);
  assert.equal(await vm.property("tidings", "MainPID"), pid);
  await vm.run(`cmp edited.toml ${NODE_SETTINGS}
    sed -i '/^rooms = ."quote:/a open = true' ${NODE_SETTINGS}; cp ${NODE_SETTINGS} edited.toml`);

  await vm.run(UPGRADE);
  await vm.run(`cmp edited.toml ${NODE_SETTINGS}
    [ /proc/$(systemctl show -P MainPID tidings)/exe -ef /usr/bin/tidings ]`);
  assert.equal(await vm.run("ls /etc/tidings"), "environment\ntidings.toml");
  await node.emit("trades:ann", "after");
  assert.equal(await reconnect(client), true);
  await expectNotes(client, ["before", "after"]);

  await vm.run(`systemctl stop tidings.socket tidings; ${UPGRADE}`);
  assert.equal(await vm.property("tidings", "ActiveState"), "inactive");
  // The earlier package did not make the service start its socket.
  await vm.run("systemctl start tidings");
  await node.connect(auth, 443);

  // Settings that were never edited stay as well.
  await vm.run(`dpkg --purge tidings; dpkg --install old.deb; cp ${NODE_SETTINGS} unedited.toml
    ${UPGRADE}; cmp unedited.toml ${NODE_SETTINGS}`);
}
