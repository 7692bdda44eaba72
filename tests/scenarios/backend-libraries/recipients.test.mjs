// Computed recipients and database values in the emitters, and what a hook learns about a sender.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { API_KEY, startNode } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

/** @param {string} relative */
const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));

check("emitters reach exactly the listed recipients, and Python sends database values", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG);
  const url = node.privateUrl;
  const sockets = await Promise.all(["7", "8", "9"].map((sub) => connectClient(node, hs256({ sub }))));
  const takeNotes = async () => {
    await node.api("POST", "/emit", { broadcast: true, event: "note", data: "end" });
    await until("the last note", () => sockets.every(({ notes }) => notes.includes("end")));
    return sockets.map(({ notes }) => notes.splice(0).slice(0, -1));
  };

  const tidings = new (await installed("emitter")).Emitter({ url, key: API_KEY });
  for (const empty of [tidings.to([]), tidings.in(new Set()), tidings.user([]), tidings.to([]).except("a").of("/").volatile]) {
    empty.emit("note", "leak");
  }
  tidings.user([7, 8]).emit("note", "pair");
  tidings.to([]).to(new Set(["user:9"])).to([]).emit("note", "chain");
  await tidings.flush();
  assert.deepEqual(await takeNotes(), [["pair"], ["pair"], ["chain"]]);

  const PYTHONPATH = pathOf("../../../packaging/tidings-python/src");
  const env = { PATH: process.env.PATH, PYTHONPATH, TIDINGS_URL: url, TIDINGS_API_KEY: API_KEY };
  await promisify(execFile)("python3", ["-B", pathOf("recipients.py")], { env });
  const id = "00000000-0000-0000-0000-000000000001";
  const row = ["2026-01-02T00:00:00+00:00", "1.50", { [id]: id }, null];
  assert.deepEqual(await takeNotes(), [["pair"], ["pair"], [row, [1.5, id], [1.5, id]]]);
});

check("only a hook that opts in gets the sender's current claims and rooms", async (defer) => {
  const seen = new Map();
  const url = await serveJson(defer, (_, body) => {
    for (const { event, sender } of JSON.parse(body).events) seen.set(event, sender);
    return [200, {}];
  });
  /** @param {string} event */
  const hook = (event) => `[[hooks]]\nurl = "${url}/${event}"\nevents = ["${event}"]\nsecret = "the secret of a hook in a test"\n`;
  const node = await startNode(defer, `${JWT_CONFIG}[channels.chat]\nrooms = ["chat"]\nclass = "live"\n${hook("plain")}${hook("say")}include_sender = true`);
  const socket = await connectClient(node, hs256({ sub: "ann" }));
  const claims = { sub: "ann", role: "editor" };
  await subscribe(socket, "chat");
  await socket.emitWithAck("auth:refresh", hs256(claims, { noTimestamp: true }));
  for (const event of ["plain", "say"]) await socket.emitWithAck(event);
  assert.deepEqual(Object.fromEntries(seen), { plain: undefined, say: { claims, rooms: ["user:ann", "chat"] } });
});

await runChecks();
