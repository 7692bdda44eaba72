// Which symbols anybody watches: the node lists them once, and then reports each change to a hook.
import { setTimeout as sleep } from "node:timers/promises";
import { roomReportsOf, verifyHook } from "@tidings/emitter/api";
import express from "express";
import { SYMBOLS } from "./market.mjs";

export const HOOK_EVENTS = ["room-occupied:watchlist", "room-empty:watchlist"];
const RETRY_DELAY_MS = 1000;

export class WatchedSymbols {
  #listed = new Set();
  /** Whether each room is occupied. A report overrides the list, whichever arrives first. */
  #reported = new Map(SYMBOLS.map((symbol) => [`quote:${symbol}`, undefined]));

  /** @returns {string[]} */
  current() {
    return SYMBOLS.filter((symbol) => this.#reported.get(`quote:${symbol}`) ?? this.#listed.has(`quote:${symbol}`));
  }

  /** @param {string} secret @returns {express.Handler[]} */
  serveHook(secret) {
    const respond = async (request, response) => {
      const events = await verifyHook({ body: request.body, signature: request.get("Tidings-Signature"), secret });
      for (const { event, room } of roomReportsOf(events)) {
        if (this.#reported.has(room)) this.#reported.set(room, event === "room-occupied:watchlist");
      }
      response.json({ results: [] });
    };
    return [express.raw({ type: "*/*", limit: "10mb" }), respond];
  }

  /** Call this once the hook is served. @param {import("@tidings/emitter/api").Api} tidingsApi */
  async load(tidingsApi) {
    for (let after; after !== null; ) {
      try {
        const { rooms, next } = await tidingsApi.occupiedRooms("watchlist", { after });
        for (const room of rooms) this.#listed.add(room);
        after = next;
      } catch (error) {
        console.error("failed to list the watched symbols:", error.message);
        await sleep(RETRY_DELAY_MS);
      }
    }
  }
}
