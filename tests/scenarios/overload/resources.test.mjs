// A node that is short of threads or mappable memory goes on, or refuses to start.
// needs: preload, nodes=3
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { range } from "../../clients/lib/member.mjs";
import { createTempDir, Node, startNode } from "../../clients/lib/node.mjs";
import { emitNote, startChat, TIMEOUT_MS, waitForDeadPeers } from "../outages/support.mjs";

const CHAT = 'channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }';

check("a failover needs no new thread", async (defer) => {
  const dir = createTempDir("threads-");
  const env = { LD_PRELOAD: join(dir, "no_threads.so"), NO_THREADS_FILE: join(dir, "full") };
  execFileSync("cc", ["-shared", "-fPIC", "-o", env.LD_PRELOAD, fileURLToPath(new URL("no_threads.c", import.meta.url))]);
  const [node, , crashed] = await startChat(defer, { env });
  const tasks = `/proc/${node.child.pid}/task`;
  const isControlThread = (id) => readFileSync(`${tasks}/${id}/comm`, "utf8") === "control\n";
  const countControlThreads = () => readdirSync(tasks).filter(isControlThread).length;
  const startCount = countControlThreads();
  await until("the threads of the start end", async () => (await Promise.try(countControlThreads).catch(() => NaN)) < startCount, TIMEOUT_MS, 200);
  writeFileSync(env.NO_THREADS_FILE, "");
  await crashed.stop("SIGKILL");
  await waitForDeadPeers(node, 1);
  for (const id of range(30)) await emitNote(node, `chat:${id}`, id);
  assert.doesNotMatch(node.log, /panicked/);
});

/** Returns a node with `ulimit -d`. */
function createLimitedNode(defer, mebibytes) {
  const node = new Node(defer, CHAT);
  const [program, spawn] = [process.env.TIDINGS_BINARY, node.spawn.bind(node)];
  return Object.assign(node, { program: "/usr/bin/prlimit", spawn: (args, options) => spawn([`--data=${mebibytes << 20}`, program, ...args], options) });
}

check("a node with the lowest limit on its data takes more events than fit", async (defer) => {
  const { code, stderr } = await createLimitedNode(defer, 383).run(["serve"]);
  assert.equal(code, 64);
  assert.match(stderr, /memory limit of 383 MiB \(ulimit -d or -v\) is too low.* needs 384 MiB/);
  const node = await (await createLimitedNode(defer, 384).start()).waitUntilReady();
  const batch = range(250).map((id) => ({ room: `chat:${id}`, event: "note", data: "x".repeat(20_000) }));
  for (let sent = 0; sent < 40; sent++) await (await node.request("POST", "/api/v1/emit/batch", batch)).text();
  await emitNote(node, "chat:a", 1);
});

check("the cookies of clients that have not logged in count towards the budget", async (defer) => {
  const node = await startNode(defer, 'auth.mode = "session"');
  const headers = { cookie: `tidings.sid=${"x".repeat(7000)}` };
  for (let opened = 0; opened < 100; opened++) await fetch(`${node.url}/socket.io/?EIO=4&transport=polling`, { headers }).then((response) => response.text());
  await until("they count", async () => (await node.metric('memory_bytes{use="connections"}')) > 100 * 7000);
});

await runChecks({ deadlineMs: 120_000 });
