// The application's entry point. It takes its settings from the environment; see README.md.
import { once } from "node:events";
import { Emitter } from "@tidings/emitter";
import { Api } from "@tidings/emitter/api";
import express from "express";
import { servePage } from "../lib/page.mjs";
import { createApi } from "./backend.mjs";
import { WatchedSymbols } from "./watched.mjs";

const REQUEST_TIMEOUT_MS = 5000;
const FLUSH_TIMEOUT_MS = 5000;

/** @param {string} name @returns {string} */
function requireSetting(name) {
  if (!process.env[name]) throw new Error(`${name} is not set`);
  return process.env[name];
}

const databaseUrl = requireSetting("DATABASE_URL");
const sessionSecret = requireSetting("SESSION_SECRET");
const tidings = new Emitter(); // reads TIDINGS_URL and TIDINGS_API_KEY
const watched = new WatchedSymbols();

const app = express();
app.post("/hook", watched.serveHook(requireSetting("HOOK_SECRET")));
app.use("/api", await createApi({ databaseUrl, sessionSecret, tidings, watched }));
app.use(await servePage("portfolio", process.env.GATEWAY ?? "http://127.0.0.1:8080"));
const server = app.listen(Number(process.env.PORT ?? 3000), "127.0.0.1");
await once(server, "listening");
void watched.load(new Api());
console.log(`Open http://127.0.0.1:${server.address().port}/ (Ctrl+C stops the server)`);

// Finish the open requests, and send their events before the exit.
await Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
// `close` spares a busy connection, which a proxy could go on using for good.
setTimeout(() => server.closeAllConnections(), REQUEST_TIMEOUT_MS);
server.prependListener("request", (_request, response) => response.setHeader("Connection", "close"));
await once(server.close(), "close");
process.exit((await tidings.flush(FLUSH_TIMEOUT_MS)) ? 0 : 1);
