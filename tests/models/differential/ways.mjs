// The ways to run a program: on stock Socket.IO, and on the two ways of Tidings.
//
// `start(program)` returns `{ servers, urls, clientOptions, isReady(), close() }`.
import { once } from "node:events";
import { createServer } from "node:http";
import { Server as StockServer } from "socket.io";
import msgpackParser from "socket.io-msgpack-parser";
import { installed } from "../../clients/link/installed.mjs";
import { MARKER_NAMESPACE } from "./application.mjs";

let applicationCount = 0;

/** A node finds the application of a direct client by its path, and remembers a limited number of paths. */
const freePaths = [];
let pathCount = 0;

/** Resolves when the unnamed application, of which a node has only one, is free. */
let unnamedApplicationFree = Promise.resolve();

/** Returns the reference: one stock server. `modify` may change it, to test the test. */
export function stockWay(name = "stock", modify = () => {}) {
  const start = (program) =>
    deploy(program.options, 1, (http, options) => {
      const io = new StockServer(http, options);
      // The default adapter has no `serverSideEmit`. This is its documented effect.
      io.serverSideEmit = (event, ...args) => {
        const callback = typeof args.at(-1) === "function" ? args.pop() : undefined;
        if (program.servers === 1) return callback?.(null, []);
        const [listener] = io.sockets.listeners(event);
        return callback ? listener(...args, (response) => callback(null, [response])) : listener(...args);
      };
      modify(io);
      return io;
    });
  return { name, start };
}

/** Returns the package's `Server` and a stock server with the package's adapter, both linked to `node`. */
export async function tidingsWays(node) {
  const { Server, createAdapter } = await installed();
  const startServer = async (program, link) => {
    const { connectToNode } = program.setup;
    const path = connectToNode ? (freePaths.pop() ?? `/direct-${(pathCount += 1)}`) : program.options.path;
    const linked = new Set();
    const deployment = await deploy({ ...program.options, ...(path && { path }) }, program.servers, (http, options) => {
      const io = new Server(http, { ...options, ...link });
      io.engine.on("linked", () => linked.add(io));
      return io;
    });
    const isReady = () => linked.size === program.servers && deployment.isReady();
    if (!connectToNode) return { ...deployment, isReady };
    const close = () => deployment.close().then(() => freePaths.unshift(path));
    return { ...deployment, isReady, close, urls: [node.publicUrl] };
  };
  const startAdapter = (program, link) =>
    deploy(program.options, program.servers, (http, options) => {
      const io = new StockServer(http, options);
      io.adapter(createAdapter(link));
      return io;
    });
  return [
    { name: "Server", start: (program) => inOwnApplication(node, program, startServer) },
    { name: "adapter", start: (program) => inOwnApplication(node, program, startAdapter) },
  ];
}

/** Starts a deployment in an application that no other running program uses. */
async function inOwnApplication(node, program, start) {
  const link = { tidings: node.privateUrl, key: node.key, application: `test ${process.pid} ${(applicationCount += 1)}` };
  if (!program.setup.unnamedApplication) return start(program, link);
  const previous = unnamedApplicationFree;
  let release;
  unnamedApplicationFree = new Promise((resolve) => (release = resolve));
  await previous;
  const deployment = await start(program, { ...link, application: "" });
  return { ...deployment, close: () => deployment.close().finally(release) };
}

async function deploy(programOptions, count, createIo) {
  const parser = programOptions.parser && msgpackParser;
  const httpServers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(httpServers.map((http) => once(http, "listening")));
  // Socket.IO adds its defaults to the objects that it is given.
  const options = () => ({ ...structuredClone(programOptions), ...(parser && { parser }), serveClient: false });
  const servers = httpServers.map((http) => createIo(http, options()));
  return {
    servers,
    urls: httpServers.map((http) => `http://127.0.0.1:${http.address().port}`),
    clientOptions: { path: programOptions.path, parser },
    async isReady() {
      const counts = await Promise.all(servers.map((io) => io.of(MARKER_NAMESPACE).adapter.serverCount()));
      return counts.every((it) => it === count);
    },
    async close() {
      const closed = servers.map((io) => io.close());
      for (const http of httpServers) http.on("connection", (socket) => socket.destroy()).closeAllConnections();
      await Promise.all(closed);
    },
  };
}
