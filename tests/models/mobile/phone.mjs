// A worker thread that plays a page on a phone. It has its own globals, and stops while it sleeps.
import { subscribe } from "node:diagnostics_channel";
import { parentPort, workerData } from "node:worker_threads";
import { CLIENTS } from "./clients.mjs";

const window = new EventTarget();
const document = Object.assign(new EventTarget(), { visibilityState: "visible", hidden: false });
Object.assign(globalThis, {
  document,
  addEventListener: window.addEventListener.bind(window),
  removeEventListener: window.removeEventListener.bind(window),
});

const sockets = new Set();
subscribe("net.client.socket", ({ socket }) => sockets.add(socket.on("close", () => sockets.delete(socket))));

const report = (type, fields) => parentPort.postMessage({ type, ...fields });

function setHidden(hidden) {
  Object.assign(document, { hidden, visibilityState: hidden ? "hidden" : "visible" });
  for (const target of [document, window]) target.dispatchEvent(new Event("visibilitychange"));
}

const COMMANDS = {
  offline() {
    // A `connect` may have been reported since the link went down.
    report("offline");
    window.dispatchEvent(new Event("offline"));
    for (const socket of sockets) socket.destroy(new Error("the network changed"));
  },
  online() {
    report("online");
    window.dispatchEvent(new Event("online"));
  },
  sleep() {
    setHidden(true);
    Atomics.wait(workerData.sleepFlag, 0, 1);
    setHidden(false);
  },
};
parentPort.on("message", (command) => COMMANDS[command]());
await CLIENTS[workerData.client](workerData, report);
