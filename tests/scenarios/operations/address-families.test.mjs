// By default, the public listener accepts IPv4 and IPv6, and starts on a host that lacks IPv6.
// needs: namespaces, preload
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { createTempDir, Node } from "../../clients/lib/node.mjs";

assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "this test changes the network's settings, and needs its own");

const DEFAULT_ADDRESS = { TIDINGS_LISTEN__PUBLIC: undefined, PORT: "8080" };
const isServed = (host) => fetch(`http://${host}:8080/health/ready`).then((it) => it.ok, () => false);
const setSysctl = (name, value) => writeFileSync(`/proc/sys/net/ipv6/${name}`, value);

async function assertServes(defer, env, servesIpv6) {
  const node = await new Node(defer, "", { env: { ...DEFAULT_ADDRESS, ...env } }).start();
  await until("IPv4 is served", () => isServed("127.0.0.1"));
  assert.equal(await isServed("[::1]"), servesIpv6);
  assert.match((await node.run(["doctor"])).stdout, /listen.public: the node listens on/);
  return node;
}

check("both families are served, whatever the system's default, and IPv4 clients keep their address", async (defer) => {
  for (const isV6Only of ["0", "1"]) {
    setSysctl("bindv6only", isV6Only);
    const node = await assertServes(defer, {}, true);
    await fetch("http://127.0.0.1:8080/socket.io/");
    await until("the log has a plain address", () => node.log.includes("from 127.0.0.1"));
    await node.stop();
  }
});

check("IPv4 is served by a kernel without IPv6", async (defer) => {
  const library = join(createTempDir("no-ipv6-"), "no-ipv6.so");
  execFileSync("cc", ["-shared", "-fPIC", "-o", library, join(import.meta.dirname, "no-ipv6.c")]);
  await (await assertServes(defer, { LD_PRELOAD: library }, false)).stop();
});

check("IPv4 is served where IPv6 is turned off", async (defer) => {
  setSysctl("conf/all/disable_ipv6", "1");
  await assertServes(defer, {}, false);
});

await runChecks({ isSerial: true });
