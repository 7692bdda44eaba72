// How processes with a server begin and end, and what whoever starts them is told:
//   node link/process.mjs URL PUBLIC            of a node, its private and its public side
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { folder } from "./installed.mjs";

const [tidings, open] = process.argv.slice(2);
const { TIDINGS_API_KEY: key, PATH } = process.env;

// A process with this script; `said` is what it writes to whoever started it.
const start = (script, env) => {
  const code = `const { Server } = require("@tidings/socket.io"); const http = require("http").createServer(); ${script}`;
  const all = { PATH, TIDINGS_URL: tidings, TIDINGS_API_KEY: key, ...env };
  const child = spawn(process.execPath, ["-e", code], { cwd: folder, env: all, stdio: ["ignore", "ignore", "pipe"] });
  child.said = "";
  child.stderr.on("data", (text) => (child.said += text));
  return child;
};
const LINKED = `io.engine.on("linked", () => console.error("linked"));`;

// One ends with its HTTP server, or if that never listens; one that has clients without any goes on.
const closes = start(`const io = new Server(http); http.listen(0); io.engine.on("linked", () => http.close())`);
assert.deepEqual([...(await once(closes, "exit")), closes.said], [0, null, ""]);
const idle = start(`new Server(http)`);
assert.deepEqual([...(await once(idle, "exit")), idle.said], [0, null, ""]);
const stays = start(`const io = new Server(); io.on("connection", () => {}); ${LINKED}`);
await once(stays.stderr, "data");
await new Promise((resolve) => setTimeout(resolve, 1000));
assert.deepEqual([stays.exitCode, stays.said], [null, "linked\n"]);
stays.kill();

const complaint = async (env) => {
  const child = start(`new Server(http); http.listen(0)`, env);
  while (!child.said.includes("\n")) await once(child.stderr, "data");
  child.kill();
  return child.said;
};
const wrongPort = await complaint({ TIDINGS_URL: open });
const wrongKey = await complaint({ TIDINGS_API_KEY: "a wrong key of some length" });
const nobody = await complaint({ TIDINGS_URL: "http://localhost:1" });
assert.match(wrongPort, /answered 404: this is not the private port of a node\. Set TIDINGS_URL=http:\/\/\S+:8081/);
assert.match(wrongKey, /answered 401: this key is unknown, or does not have the scope `backend`\. Set TIDINGS_API_KEY=/);
assert.match(nobody, /nothing listens at http:\/\/localhost:1\. .*TIDINGS_URL=/);
process.exit(0);
