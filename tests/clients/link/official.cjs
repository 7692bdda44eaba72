// What Socket.IO's own server suite gets for `socket.io`: the package's server, or in the mode `server-adapter` an
// unmodified server with the package's adapter. tests/official-package copies this file beside the suite.
const stock = require("socket.io");
const tidings = require("@tidings/socket.io");
const { startNode } = require("./official-node.cjs");

/** Time until a closed server's node is reused: the server may listen again, and its clients may reconnect. */
const REUSE_DELAY_MS = 3000;

const LINKED_CONFIG = `
[auth]
mode = "backend"
[limits]
connections_per_minute_per_ip = 0
[link]
patience = "1s"
[[namespaces]]
name = "/"
linked = true
[[namespaces]]
name = "/*"
linked = true
`;

/** Adds options to the arguments of Socket.IO's constructor. */
function withOptions(server, options, added) {
  const isOptions = typeof server === "object" && !server.listen;
  return isOptions ? [{ ...added, ...server }] : [server, { ...added, ...options }];
}

const freeNodes = [];

/** Each server has a node to itself, because cases leave servers open. */
class LinkedServer extends tidings.Server {
  #node;

  constructor(server, options) {
    const node = freeNodes.shift() ?? startNode(LINKED_CONFIG);
    super(...withOptions(server, options, node));
    this.#node = node;
  }

  close(done) {
    // Some cases close twice.
    if (this.#node) setTimeout((node) => freeNodes.push(node), REUSE_DELAY_MS, this.#node).unref();
    this.#node = undefined;
    return super.close(done);
  }
}

let sharedNode;
let serverCount = 0;

/** Each server is an application of its own, for the same reason. */
class AdaptedServer extends stock.Server {
  constructor(server, options) {
    sharedNode ??= startNode();
    const adapter = tidings.createAdapter({ ...sharedNode, application: `${process.pid}-${(serverCount += 1)}` });
    super(...withOptions(server, options, { adapter }));
  }
}

const [base, Server] = process.env.TIDINGS_SUITE_MODE === "server" ? [tidings, LinkedServer] : [stock, AdaptedServer];
module.exports = Object.assign((...args) => new Server(...args), base, { Server });
