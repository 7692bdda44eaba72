// The packages of 0.5.0 work with this node, and their servers with those of this version.
// needs: long, previous=ae2b5725, nodes=2
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { symlinkSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { io } from "socket.io-client";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { CHAT } from "../../clients/lib/member.mjs";
import { API_KEY, createTempDir, Node, startNode } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { run } from "../backend-libraries/support.mjs";
import { formMixedCluster } from "./mixed.mjs";

const ROOT = join(import.meta.dirname, "../../..");
const { TIDINGS_PREVIOUS } = process.env;

/** Compiles the previous version's packages with the checkout's dependencies, and returns their folder. */
function buildPreviousPackages() {
  const folder = createTempDir("packages-");
  const tree = `${TIDINGS_PREVIOUS.split("-").at(-1)}:packaging`;
  execFileSync("git", ["-c", `safe.directory=${ROOT}`, "archive", "--output", join(folder, "sources.tar"), tree], { cwd: ROOT });
  execFileSync("tar", ["--extract", "--file", "sources.tar"], { cwd: folder });
  for (const name of ["socket.io", "emitter", "client"]) {
    symlinkSync(join(ROOT, "packaging", name, "node_modules"), join(folder, name, "node_modules"));
    execFileSync("node", ["node_modules/typescript/bin/tsc"], { cwd: join(folder, name), stdio: "inherit" });
  }
  return folder;
}

const previous = buildPreviousPackages();
const importPrevious = (path) => import(join(previous, path));

/** Starts a server whose sockets join `lobby`, and connects one client to its port. @param {Node} node */
async function startServer(defer, { Server }, node) {
  const http = createServer().listen(0, "127.0.0.1");
  const server = new Server(http, { tidings: node.privateUrl, key: API_KEY, application: "shop" });
  defer(() => server.close());
  server.on("connection", (socket) => socket.join("lobby")).on("who", (respond) => respond("a server"));
  await once(server.engine, "linked");
  const socket = io(`http://127.0.0.1:${http.address().port}`, { forceNew: true });
  defer(() => socket.close());
  const notes = collect(socket, "note");
  socket.on("question", (respond) => respond(socket.id));
  await once(socket, "connect");
  return { server, socket, notes };
}

check("the client, the emitters and `Api` of 0.5.0 work", async (defer) => {
  const node = await startNode(defer, CHAT);
  const [{ connect }, { Emitter }, { Api }] = await Promise.all(["client/dist/index.js", "emitter/index.mjs", "emitter/api.mjs"].map(importPrevious));
  const options = { url: node.privateUrl, key: API_KEY };
  const auth = await node.session("ann");
  await new Api(options).emit({ room: "chat:a", event: "note", data: "Api" });
  const client = connect(node.url, { auth });
  defer(() => client.close());
  const notes = [];
  client.subscribe("chat", { id: "a" }, { all: true, onEvent: (_name, data) => notes.push(data) });
  await until("the history arrives", () => notes.length > 0);

  const emitter = new Emitter(options);
  emitter.to("chat:a").emit("note", "Emitter");
  await emitter.flush();
  const script = `import tidings
assert tidings.__file__.startswith(${JSON.stringify(previous)})
tidings.Api().emit({"room": "chat:a", "event": "note", "data": "Python's Api"})
emitter = tidings.Emitter()
emitter.to("chat:a").emit("note", "Python's Emitter")
emitter.flush()`;
  const env = { PATH: process.env.PATH, PYTHONPATH: join(previous, "tidings-python/src"), TIDINGS_URL: node.privateUrl, TIDINGS_API_KEY: API_KEY };
  await run(join(ROOT, ".tools/venv/bin/python"), ["-c", script], { env });
  await until("all notes arrive", () => notes.length >= 4);
  assert.deepEqual(notes, ["Api", "Emitter", "Python's Api", "Python's Emitter"]);
});

check("servers of both versions work together at nodes of both versions", async (defer) => {
  const nodes = await formMixedCluster([undefined, TIDINGS_PREVIOUS].map((program) => Object.assign(new Node(defer, ""), { program })));
  const packages = [await importPrevious("socket.io/index.mjs"), await installed()];
  const started = [];
  for (const node of nodes) for (const it of packages) started.push(await startServer(defer, it, node));
  const ids = started.map(({ socket }) => socket.id).sort();
  for (const [index, { server }] of started.entries()) {
    await until("the server knows the others", async () => (await server.of("/").adapter.serverCount()) === started.length);
    assert.deepEqual((await server.in("lobby").fetchSockets()).map(({ id }) => id).sort(), ids);
    assert.deepEqual((await server.to("lobby").timeout(10_000).emitWithAck("question")).sort(), ids);
    assert.equal((await server.serverSideEmitWithAck("who")).length, started.length - 1);
    server.in("lobby").socketsJoin(`room-${index}`);
    server.to(`room-${index}`).emit("note", index);
    await until("all clients have the note", () => started.every(({ notes }) => notes.length > index));
  }
  for (const { notes } of started) assert.deepEqual(notes.flat(), [...started.keys()]);
});

await runChecks();
