// The installed libraries behind one interface, so that both languages pass the same checks.
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { API_KEY, spawnChild } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { execute } from "./execute.mjs";

export const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));
export const PYTHON = process.env.PYTHON ?? pathOf("../../../.tools/venv/bin/python");

let clientCount = 0;

/** Returns a backend whose clients pass each method call to `send`. */
export function createBackend(name, send) {
  const create = (kind, url, options) => {
    const common = { client: clientCount++, kind, options: { url, key: API_KEY, ...options } };
    const call = (method) => async (...args) => {
      const { value, error } = await send({ ...common, method, args });
      if (error) throw Object.assign(new Error(error.message), error);
      return value;
    };
    return new Proxy({}, { get: (_, method) => call(method) });
  };
  return { name, api: (...args) => create("Api", ...args), emitter: (...args) => create("Emitter", ...args), hooks: create("hooks") };
}

function pythonSender(...args) {
  const waiting = [];
  let child;
  return (command) => {
    if (!child) {
      child = spawnChild(PYTHON, [pathOf("backend.py"), ...args], { stdio: ["pipe", "pipe", "inherit"] });
      createInterface(child.stdout).on("line", (line) => {
        const result = JSON.parse(line);
        waiting[result.number](result);
      });
    }
    child.stdin.write(`${JSON.stringify({ ...command, number: waiting.length })}\n`);
    return new Promise((resolve) => waiting.push(resolve));
  };
}

export const library = { ...(await installed("emitter")), ...(await installed("emitter", "api")) };
export const LANGUAGES = [createBackend("JavaScript", (command) => execute(library, command)), createBackend("Python", pythonSender())];
export const API_BACKENDS = [...LANGUAGES, createBackend("asyncio", pythonSender("async"))];
