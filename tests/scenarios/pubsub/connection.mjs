// A Redis connection that shows the bytes on the wire. Strings are Latin-1, so that they can hold any byte.
import { once } from "node:events";
import net from "node:net";
import { PORTS } from "../../clients/lib/addresses.mjs";
import { API_KEY } from "../../clients/lib/node.mjs";

const MARKER = "end of the output";
const MARKER_REPLY = new RegExp(`(\\*2\r\n\\$4\r\npong\r\n)?\\$${MARKER.length}\r\n${MARKER}\r\n`);

export class Connection {
  input = "";

  static async open(cleanup, server, protocol = 2, key = API_KEY) {
    const connection = new Connection(cleanup, server);
    await connection.run(["HELLO", protocol, "AUTH", "default", key]);
    return connection;
  }

  constructor(cleanup, { host, port = PORTS.pubsub }) {
    this.socket = net.connect({ host, port, noDelay: true }).setEncoding("latin1");
    this.socket.on("data", (text) => (this.input += text)).on("error", () => undefined);
    this.closed = new Promise((resolve) => this.socket.on("close", resolve));
    cleanup(() => this.socket.destroy());
  }

  send(...commands) {
    const encode = (args) => `*${args.length}\r\n${args.map(String).map((arg) => `$${arg.length}\r\n${arg}\r\n`).join("")}`;
    this.socket.write(commands.map(encode).join(""), "latin1");
  }

  /** Removes the input up to the end of `pattern`, and returns what came before it. */
  async readUntil(pattern) {
    let match;
    while (!(match = pattern.exec(this.input))) await once(this.socket, "data");
    this.input = this.input.slice(match.index + match[0].length);
    return match.input.slice(0, match.index);
  }

  /** Returns all input up to the last reply to these commands. */
  run(...commands) {
    this.send(...commands, ["PING", MARKER]);
    return this.readUntil(MARKER_REPLY);
  }
}
