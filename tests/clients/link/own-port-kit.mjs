// Helpers for the scripts that test the application's own port.
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { io as connect } from "socket.io-client";
import { folder, installed } from "./installed.mjs";

export const WAIT_TIMEOUT_MS = 20_000;

/** Loads a dependency of the installed package. */
export const dependency = createRequire(`${folder}/package.json`);
export const { Server } = await installed();

/** The messages of all process warnings so far. */
export const warnings = [];
process.removeAllListeners("warning");
process.on("warning", ({ message }) => warnings.push(message));

export async function listen(http = createServer()) {
  await once(http.listen(0, "127.0.0.1"), "listening");
  return { http, url: `http://127.0.0.1:${http.address().port}` };
}

let applications = 0;

/** Starts a linked server that shares its clients with no other, unless `options` name its application. */
export async function startApplication(tidings, options = {}) {
  const { http, url } = await listen();
  applications += 1;
  const io = new Server(http, { tidings, application: `application ${applications}`, ...options });
  await once(io.engine, "linked");
  return { io, http, url };
}

/** Connects a client. Returns it together with the server's socket. */
export async function connectTo(io, url, options = {}, library = connect) {
  const client = library(url, { forceNew: true, reconnection: false, ...options });
  const [[socket]] = await Promise.all([once(io, "connection"), nextEvent(client, "connect")]);
  return { client, socket };
}

/** Resolves with the arguments of the next `event`. Unlike `once`, it accepts any client library's emitter. */
export const nextEvent = (emitter, event) => new Promise((resolve) => emitter.once(event, (...args) => resolve(args)));
