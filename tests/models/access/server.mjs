// The linked server of a node. Its sockets join or leave a room when their clients ask.
import { once } from "../../clients/lib/check.mjs";
import { API_KEY } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { RECOVERY_WINDOW_MS } from "./config.mjs";
import { CLIENT_EVENTS } from "./generate.mjs";

const LINK_TIMEOUT_MS = 60_000;

export async function createServer(node, namespaces) {
  const { Server } = await installed();
  const connectionStateRecovery = { maxDisconnectionDuration: RECOVERY_WINDOW_MS };
  const server = new Server({ tidings: node.privateUrl, key: API_KEY, connectionStateRecovery });
  node.defer(() => server.close());
  for (const namespace of namespaces) {
    server.of(namespace).on("connection", (socket) => {
      for (const method of ["join", "leave"]) socket.on(method, async (room, reply) => reply(await socket[method](room)));
      // The node forwards the events that no channel handles.
      for (const event of CLIENT_EVENTS) socket.on(event, (_, reply) => reply({ ok: false }));
    });
  }
  return server;
}

export const waitForLink = (server) => once(server.engine, "linked", LINK_TIMEOUT_MS);
