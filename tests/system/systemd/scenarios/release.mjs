// Follows the README with a release's image and archive. Only `tests/run --release` has those files.
import assert from "node:assert/strict";
import { block } from "../manual.mjs";

const WITH_KEY = "export TIDINGS_API_KEY=choose-a-key-of-yours\n";

export default async function (vm) {
  await vm.run("ln -s release/* .");
  await vm.write("tidings.toml", block("quick-start-settings"));
  await showDemo(vm);
  await runQuickStart(vm, block("image-node"));
  await mountDataDirectory(vm);
  await vm.run("tar xf tidings-*-linux-x86_64.tar.gz; mv tidings-*/ archive");
  await runQuickStart(vm, `PATH=$PWD/archive:$PATH\n${block("quick-start-node")}`);
  await installFromArchive(vm);
}

/** Runs commands in a terminal of their own. The result ends them as Ctrl-C does. */
async function startInTerminal(vm, name, commands) {
  await vm.write(`${name}.sh`, WITH_KEY + commands);
  await vm.run(`: >${name}.out; systemd-run --unit ${name} --collect --same-dir -p KillSignal=SIGINT \
    -p StandardOutput=append:$PWD/${name}.out bash -e ${name}.sh`);
  return async () => {
    await vm.run(`podman stop --all; systemctl stop ${name} || ! systemctl is-active ${name}`);
  };
}

async function showDemo(vm) {
  const stop = await startInTerminal(vm, "demo", block("image-demo"));
  await vm.waitFor("grep 'Open   http://127.0.0.1:8080/' demo.out");
  assert.match(await vm.run("curl -fsS http://127.0.0.1:8080/"), /<title>.*Tidings/);
  await vm.run(`curl -fsS http://127.0.0.1:8080/auth/login --json '{"username": "alice", "password": "alice-demo"}'`);
  await stop();
}

async function runQuickStart(vm, startNode) {
  const stopNode = await startInTerminal(vm, "node", startNode);
  await vm.waitFor("curl -f http://127.0.0.1:8080/health");
  const [, sessionId] = (await vm.run(WITH_KEY + block("quick-start-session"))).match(/"sessionID":"(.+?)"/);
  const stopStream = await startInTerminal(vm, "stream", block("quick-start-stream").replace(/\w+…/, sessionId));
  await vm.waitFor("grep joined stream.out");
  await vm.run(WITH_KEY + block("quick-start-emit"));
  await vm.waitFor("grep shipped stream.out");
  await stopStream();
  await stopNode();
}

async function mountDataDirectory(vm) {
  const run = (options) => `podman run --rm --name mounted -v $PWD/data:/var/lib/tidings${options} $(podman images -q)`;
  await vm.run("mkdir data");
  assert.match(await vm.runFailing(run("")), /chown -R 8080:8080/);
  await vm.run(run(":U --detach"));
  await vm.waitFor("podman healthcheck run mounted");
  await vm.run("podman stop mounted");
}

async function installFromArchive(vm) {
  await vm.run(`rm -r /var/lib/tidings; cd archive\n${block("other-linux").replace(/target\/release\/|packaging\//g, "")}`);
  assert.equal(await vm.run("tidings health"), "ok");
}
