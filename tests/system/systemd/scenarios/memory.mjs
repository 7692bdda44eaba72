// Under `MemoryMax=` and Debian's default for huge pages, the kernel does not kill a flooded node.
import assert from "node:assert/strict";
import { sleep } from "../../../clients/lib/check.mjs";
import { TIMEOUT_MS } from "../machine.mjs";
import { block } from "../manual.mjs";
import { installNode } from "../services.mjs";

const LIMIT_MIB = 128;
const MAX_IDLE_MIB = 20;
const EVENT = "x".repeat(400_000);
/** Twice the limit. */
const EVENT_COUNT = (2 * LIMIT_MIB * 2 ** 20) / EVENT.length;

export default async function (vm) {
  assert.match(await vm.run("cat /sys/kernel/mm/transparent_hugepage/enabled"), /\[always\]/);
  const node = await installNode(vm, "");
  await vm.editUnit("tidings.service", block("memory-max").replace(/(?<=MemoryMax=).*/, `${LIMIT_MIB}M`));
  const cgroup = "/sys/fs/cgroup/system.slice/tidings.service";
  assert.equal(Number(await vm.run(`systemctl start tidings; cat ${cgroup}/memory.max`)), LIMIT_MIB * 2 ** 20);
  const pid = await vm.property("tidings", "MainPID");
  const readMib = async (field) => Math.ceil((await vm.run(`grep ${field} /proc/${pid}/status`)).match(/\d+/) / 1024);
  const idle = await readMib("RssAnon");
  assert.ok(idle <= MAX_IDLE_MIB, `an idle node takes ${idle} MiB`);

  let accepted = 0;
  const deadline = Date.now() + TIMEOUT_MS;
  const flood = async () => {
    while (accepted < EVENT_COUNT) {
      assert.ok(Date.now() < deadline, `the node accepted only ${accepted} events`);
      const emit = { room: `trades:user${accepted % 30}`, event: "note", data: EVENT };
      // A node that refuses a body may close the connection before the body is sent.
      const { status, text } = await node.request("POST", "/api/v1/emit", emit).catch(() => ({ status: 503 }));
      assert.ok(status === 202 || status === 503, text);
      if (status === 202) accepted++;
      else await sleep(200);
    }
  };
  await Promise.all(Array.from({ length: 12 }, flood));
  assert.equal(await vm.property("tidings", "MainPID"), pid, "the node was restarted");
  assert.match(await vm.run(`cat ${cgroup}/memory.events`), /^oom_kill 0$/m);
  await node.waitUntilHealthy();
  return `${idle} MiB idle, ${await readMib("RssAnon")} MiB after ${accepted} events`;
}
