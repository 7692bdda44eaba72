// A hook, through which the nodes pass the events that pages emit to the backend.
import { createHmac, timingSafeEqual } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import express from "express";

const MAX_SIGNATURE_AGE_SECONDS = 300;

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
    if (!isSigned(secret, request)) return response.sendStatus(401);
    response.json({ results: await Promise.all(JSON.parse(request.body).events.map(handle)) });
  };
  return [express.raw({ type: "*/*", limit: "10mb" }), respond];
}

/** @param {string} secret @param {express.Request} request @returns {boolean} */
function isSigned(secret, request) {
  const [, time, digest] = request.get("Tidings-Signature")?.match(/^t=(\d+),v1=([\da-f]{64})/) ?? [];
  if (!digest || Math.abs(Date.now() / 1000 - time) > MAX_SIGNATURE_AGE_SECONDS) return false;
  const expected = createHmac("sha256", secret).update(`${time}.${request.body}`).digest();
  return timingSafeEqual(Buffer.from(digest, "hex"), expected);
}
