// A call that withdraws access takes effect at once, and succeeds only when a power failure cannot undo it.
// needs: namespaces
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { spawnChild, startNode } from "../../clients/lib/node.mjs";

const CONFIG = 'auth.mode = "session"\nchannels.chat = { rooms = ["chat:{id}"], class = "recoverable", open = true }';
const HOLD_THREAD = fileURLToPath(new URL("../../clients/hold_thread.py", import.meta.url));
/** `tidings-store-sync`, as the kernel shortens it. */
const SYNC_THREAD = "tidings-store-s";

check("no withdrawal succeeds before the disk has synced it", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const run = async (command) => {
    const { code, stdout, stderr } = await node.run([...command.split(" "), "--json"], "a-long-enough-password\n");
    assert.equal(code, 0, stderr);
    return JSON.parse(stdout);
  };
  const { id } = await run("key create old --scope emit");
  for (const kind of ["user", "admin"]) await run(`${kind} add old --password-stdin`);
  const sessions = await Promise.all(["one", "all", "removed", "demoted"].map((user) => node.session(user, { role: "staff" })));
  const [one, all, removed] = await Promise.all(sessions.slice(0, 3).map((auth) => connectClient(node, auth)));
  await subscribe(removed, "chat", { id: "a" });

  const holder = spawnChild("python3", [HOLD_THREAD, node.child.pid, SYNC_THREAD], { stdio: ["pipe", "pipe", "inherit"] });
  defer(() => holder.kill("SIGKILL"));
  await once(holder.stdout, "data");
  const calls = {
    session: node.api("DELETE", `/sessions/${sessions[0].sessionID}`),
    sessions: node.api("DELETE", "/users/all/sessions"),
    leave: node.api("POST", "/rooms/chat:a/leave", { users: ["removed"] }),
    claims: node.api("POST", "/sessions", { ...sessions[3], claims: {} }),
    key: run(`key revoke ${id}`),
    user: run("user remove old"),
    admin: run("admin remove old"),
  };
  const answered = [];
  for (const [name, call] of Object.entries(calls)) call.then(() => answered.push(name));
  await until("the clients are disconnected", () => !one.connected && !all.connected);
  await until("the room is empty", async () => (await node.api("GET", "/rooms/chat:a")).count === 0);
  for (const kind of ["key", "user", "admin"]) await until(`the ${kind} is gone`, async () => (await run(`${kind} list`))[`${kind}s`].length === 0);
  // A login waits for no sync, and follows the writes above.
  await node.session("new");
  assert.deepEqual(answered, []);
  holder.stdin.end("\n");
  assert.deepEqual((await Promise.all(Object.values(calls)))[2], { sockets: 1 });
});

await runChecks();
