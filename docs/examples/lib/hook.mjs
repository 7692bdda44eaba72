// A hook, through which the nodes pass the events that pages emit to the backend.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { verifyHook } from "@tidings/emitter/api";
import express from "express";

/** @typedef {Record<string, (user: string, ...args: unknown[]) => Promise<object>>} HookHandlers */

/**
 * Copies a configuration and adds `[[hooks]]`, whose port and secret differ in each run.
 * @param {string} path
 * @param {{ url: string, secret: string, events: string[] }} settings
 * @returns {string} The path of the copy.
 */
export function configureHook(path, settings) {
  const directory = mkdtempSync(join(tmpdir(), "tidings-example-"));
  process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
  const lines = Object.entries(settings).map(([key, value]) => `${key} = ${JSON.stringify(value)}`);
  const copy = join(directory, "tidings.toml");
  writeFileSync(copy, [readFileSync(path, "utf8"), "[[hooks]]", ...lines].join("\n"));
  return copy;
}

/** @param {string} secret @param {HookHandlers} handlers @returns {express.Handler[]} */
export function serveHook(secret, handlers) {
  const handle = async ({ id, event, user, args }) => ({ id, ...(await handlers[event](user, ...args)) });
  const respond = async (request, response) => {
    // Express responds with 401 if this throws.
    const events = await verifyHook({ body: request.body, signature: request.get("Tidings-Signature"), secret });
    response.json({ results: await Promise.all(events.map(handle)) });
  };
  return [express.raw({ type: "*/*", limit: "10mb" }), respond];
}
