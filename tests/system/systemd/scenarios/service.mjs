// Reloads, crashes, signals and the sandbox of the node's service.
import assert from "node:assert/strict";
import { once } from "../../../clients/lib/check.mjs";
import { takeOffline } from "../../../clients/lib/clients.mjs";
import { TIMEOUT_MS } from "../machine.mjs";
import { block } from "../manual.mjs";
import { API_KEY, Api, CLIENT_SETTINGS, NODE_SETTINGS, expectNotes, installNode, reconnect } from "../services.mjs";

/** Keeps a drain from ending, with a request on descriptor 4 whose body of two bytes is still missing. */
const BEGIN_EMIT = `exec 4<>/dev/tcp/127.0.0.1/8081
  printf '%s\\r\\n' 'POST /api/v1/emit HTTP/1.1' 'Host: localhost' 'Authorization: Bearer ${API_KEY}' \
    'Content-Length: 2' 'Expect: 100-continue' '' >&4
  read -r <&4`;
const withPid = (script) => `pid=$(systemctl show -P MainPID tidings); [ $pid != 0 ]; ${script}`;
const WAIT_FOR_EXIT = "while [ -e /proc/$pid ]; do sleep 0.2; done";

export default async function (vm) {
  const node = await installNode(vm);
  assert.equal(await vm.property("tidings", "ActiveState,UnitFileState"), "inactive\ndisabled");
  await vm.run("systemctl start tidings");
  await reload(vm);
  await killCommand(vm);
  // The shorter timeout applies from the next start.
  await vm.editUnit("tidings.service", "[Service]\nWatchdogSec=10");
  await crash(vm, node, "kill -KILL $pid");
  await crash(vm, node, "python3 hold_thread.py $pid shard-0 < <(sleep infinity)");
  assert.match(await vm.journal("-u tidings"), /shard-0.*Watchdog timeout.*SIGABRT/s);
  await stopWithTwoSignals(vm, node);
  await moveDataDirectory(vm);
  await forceExit(vm, "kill -INT $pid; sleep 1; kill -INT $pid");
  await forceExit(vm, "kill $pid; sleep 5; kill $pid");
}

async function reload(vm) {
  const origin = "https://app.example";
  const handshake = () => new Api(vm, 8080).request("GET", "/socket.io/?EIO=4&transport=polling", null, { origin });
  const pid = await vm.property("tidings", "MainPID");
  assert.equal((await handshake()).status, 403);
  await vm.append(NODE_SETTINGS, `http.origins = ["${origin}"]`);
  await vm.run("systemctl reload tidings");
  assert.equal((await handshake()).status, 200);

  await vm.write(NODE_SETTINGS, 'http.origins = ["no origin"]');
  await vm.runFailing("systemctl reload tidings");
  await vm.waitFor(`journalctl -p err _PID=${pid} | grep http.origins`);
  assert.doesNotMatch(await vm.journal("-t tidings -p err"), /\bready\b/);
  assert.equal((await handshake()).status, 200);
  assert.equal(await vm.property("tidings", "MainPID"), pid);
  await vm.write(NODE_SETTINGS, CLIENT_SETTINGS);
}

/** Checks that a command's transient unit ends with its caller. */
async function killCommand(vm) {
  const units = "systemctl list-units --no-legend 'tidings-command-*'";
  await vm.run(`tidings tail & until ${units} | grep running; do sleep 0.5; done; kill -KILL $!`);
  await vm.waitFor(`[ -z "$(${units})" ]`);
}

/** Checks that the node, even in its sandbox, does not mistake a crash for a power cut. */
async function crash(vm, node, script) {
  const client = await node.connect(await node.logIn("ann"));
  await node.emit("trades:ann", "seen");
  await expectNotes(client, ["seen"]);
  await takeOffline(node, client);
  await node.emit("trades:ann", "missed");
  await vm.run(withPid(`${script}; ${WAIT_FOR_EXIT}`));
  await node.waitUntilHealthy();
  assert.equal(await reconnect(client), true);
  await expectNotes(client, ["seen", "missed"]);
  client.close();
}

async function stopWithTwoSignals(vm, node) {
  const client = await node.connect(await node.logIn("ann"));
  const [[, { context }]] = await Promise.all([
    once(client, "disconnect", TIMEOUT_MS),
    vm.run(withPid(`${BEGIN_EMIT}; kill $pid; sleep 0.1; kill $pid; sleep 0.5; echo -n '{}' >&4; ${WAIT_FOR_EXIT}`)),
  ]);
  assert.deepEqual([context.code, String(context.reason)], [1013, "shutting_down"]);
  assert.equal(await vm.property("tidings", "Result"), "success");
  assert.match(await vm.journal("-u tidings"), /drained cleanly/);
}

async function forceExit(vm, signals) {
  await vm.run("systemctl start tidings");
  const pid = await vm.run(withPid(`${BEGIN_EMIT}; ${signals}; ${WAIT_FOR_EXIT}; echo $pid`));
  assert.match(await vm.journal(`_PID=${pid}`), /second stop signal/);
}

async function moveDataDirectory(vm) {
  await vm.run("install -d -o tidings -g tidings -m 710 /srv/tidings /srv/backups");
  await vm.append(NODE_SETTINGS, 'node.data_dir = "/srv/tidings"');
  for (const command of ["check", "doctor"]) assert.match(await vm.runFailing(`tidings ${command}`), /ReadWritePaths=/);
  await vm.runFailing("systemctl start tidings");
  await vm.run("systemctl stop tidings");
  await vm.waitFor("journalctl -t tidings -p err | grep ReadWritePaths=");

  await vm.editUnit("tidings.service", "[Service]\nReadWritePaths=/missing");
  assert.match(await vm.runFailing("tidings check"), /journalctl/);

  await vm.editUnit("tidings.service", block("data-dir"));
  await vm.run("tidings check; systemctl start tidings; tidings doctor; ls /srv/tidings/store");
  // Other commands stay outside the sandbox.
  await vm.run("tidings backup /srv/backups/today; test -s /srv/backups/today");
  await vm.run(`echo SESSION_SECRET=${API_KEY} >staging; tidings-deploy --env-file staging --data-dir /srv/tidings`);
}
