// Runs a program on three worker processes, and returns what was observed at each step.
import { EventEmitter, once } from "node:events";
import { fileURLToPath } from "node:url";
import { io as connect } from "socket.io-client";
import { spawnChild } from "../../clients/lib/node.mjs";
import { CLIENT_COUNT, PROCESS_COUNT } from "./generate.mjs";

/** Time after which an event counts as missing. */
const TIMEOUT_MS = 30_000;

export class Worker {
  async spawn() {
    this.child?.kill("SIGKILL");
    const script = fileURLToPath(new URL("worker.mjs", import.meta.url));
    this.child = spawnChild(process.execPath, [script], { stdio: ["ignore", "inherit", "inherit", "ipc"] });
    await once(this.child, "message");
    return this;
  }

  async call(...command) {
    this.child.send(command);
    const [{ result, error }] = await once(this.child, "message");
    if (error) throw new Error(`${command[0]}: ${error}`);
    return result;
  }
}

class Client {
  /** The events of each sender. Different senders have no order. */
  events = {};
  counts = {};
  changes = new EventEmitter();

  constructor(url, auth) {
    this.socket = connect(url, { auth, forceNew: true, reconnection: false, transports: ["websocket"] });
    this.socket.on("event", (sender, ...args) => (this.events[sender] ??= []).push(args));
    this.socket.on("name", (ack) => ack(auth.name));
    for (const name of ["connect", "disconnect", "fence", "farewell"]) {
      this.counts[name] = 0;
      this.socket.on(name, () => this.changes.emit("change", (this.counts[name] += 1)));
    }
  }

  async expect(name, count = 1) {
    const timer = setTimeout(() => this.changes.emit("error", new Error(`no "${name}"`)), TIMEOUT_MS);
    while (this.counts[name] < count) await once(this.changes, "change");
    this.counts[name] -= count;
    clearTimeout(timer);
  }
}

/** `settings(n)` tells process `n` how to reach the others. */
export async function runProgram(steps, workers, settings, beforeStep) {
  const [urls, clients, observed] = [[], [], []];
  const clientsOf = (home) => [...Array(CLIENT_COUNT).keys()].filter((name) => name % PROCESS_COUNT === home);
  const connectClient = (name, { room, busyMs }) => {
    clients[name]?.socket.close();
    clients[name] = new Client(urls[name % PROCESS_COUNT], { name, room, busyMs });
    return clients[name].expect("connect");
  };
  const start = async (home, step) => {
    urls[home] = await workers[home].call("start", { name: home, ...settings(home) });
    await Promise.all(clientsOf(home).map((name) => connectClient(name, step)));
  };
  const execute = async (step) => {
    const [client, home] = [clients[step.client], step.client % PROCESS_COUNT];
    const call = (command) => workers[step.sender].call(command, { ...step, id: client.socket.id }, step.sender);
    if (step.kind === "change") {
      await client.socket.timeout(TIMEOUT_MS).emitWithAck("change", step);
      // The responses follow the emits with which the other processes have reacted.
      return step.notifiesServers ? workers[home].call("serverSideEmit") : call("emit");
    }
    if (step.kind === "reconnect") {
      await Promise.all([call("kick"), client.expect("disconnect")]);
      await connectClient(step.client, step);
      return call("emit");
    }
    if (step.kind !== "restart") return call(step.kind);
    await workers[home].call("stop");
    if (step.exits) await workers[home].spawn();
    const others = clients.filter((_, name) => name % PROCESS_COUNT !== home);
    await Promise.all(others.map((other) => other.expect("farewell", clientsOf(home).length)));
    await start(home, step);
    await call("emit");
    return call("fetchSockets");
  };
  try {
    await Promise.all(workers.map((_, home) => start(home, { room: "a", busyMs: 0 })));
    for (const step of steps) {
      beforeStep?.();
      const result = await execute(step);
      await Promise.all([...workers.map((it) => it.call("fence")), ...clients.map((it) => it.expect("fence", PROCESS_COUNT))]);
      observed.push({ result, events: clients.map(({ events }) => events) });
      for (const client of clients) client.events = {};
    }
  } catch (error) {
    observed.push({ error: error.message });
  }
  for (const { socket } of clients) socket.close();
  await Promise.all(workers.map((worker) => (observed.at(-1).error ? worker.spawn() : worker.call("stop"))));
  return observed;
}
