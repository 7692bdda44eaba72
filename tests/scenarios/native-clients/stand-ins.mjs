// Stand-ins for the libraries that the tests cannot run. Each follows the source that it names.
import { EventEmitter } from "node:events";
import { request } from "node:http";
import { text } from "node:stream/consumers";
import { WebSocket } from "ws";

class StandIn extends EventEmitter {
  /** The time at which each handshake began. */
  handshakeTimes = [];
  /** The payloads of the CONNECT_ERRORs. */
  errors = [];
  connectCount = 0;
  isStopped = false;

  constructor(node, auth) {
    super();
    Object.assign(this, { node, auth });
    node.defer(() => this.stop());
  }

  stop() {
    this.isStopped = true;
    this.websocket?.terminate();
  }

  openWebSocket(options) {
    const url = `${this.node.url}/socket.io/?EIO=4&transport=websocket`;
    this.websocket = new WebSocket(url, { perMessageDeflate: false, ...options }).on("error", () => {});
    return this.websocket;
  }

  /** Handles a packet, and returns the reply to it. Skips unknown ones. */
  receive(packet) {
    if (packet.startsWith("40")) this.connectCount++;
    if (packet.startsWith("41")) this.auth = undefined;
    if (packet.startsWith("44")) this.errors.push(JSON.parse(packet.slice(packet.indexOf("{"))));
    if (packet.startsWith("0") && this.auth) return `40${this.namespace ?? ""}${JSON.stringify(this.auth)}`;
    return packet === "2" && !this.ignoresPings ? "3" : undefined;
  }

  answer(websocket, data) {
    const reply = this.receive(String(data));
    if (reply) websocket.send(reply);
  }
}

/**
 * SocketIOClient 4.0.3 for .NET on a WebSocket. It has no heartbeat timer.
 * - `WebSocketAdapter.ReceiveAsync` returns at a close frame, without an event.
 * - `SocketIO.HandleConnectedMessage` installs the handler that reconnects, so an earlier end goes unnoticed.
 * - `SocketIO.ConnectCoreAsync` repeats a failed handshake.
 */
export class DotNetClient extends StandIn {
  constructor(node, auth, { userAgent, ...options } = {}) {
    super(node, auth);
    Object.assign(this, options, { headers: userAgent && { "user-agent": userAgent } }).connect();
  }

  connect() {
    if (this.isStopped) return;
    this.handshakeTimes.push(performance.now());
    const [websocket, earlierConnects] = [this.openWebSocket({ headers: this.headers }), this.connectCount];
    let hasOpened = false;
    websocket.on("open", () => (hasOpened = true)).on("message", (data) => this.answer(websocket, data));
    websocket.on("close", (code) => {
      if (!hasOpened) setTimeout(() => this.connect(), 200);
      else if (code === 1006 && this.connectCount > earlierConnects) this.connect();
    });
  }
}

/**
 * Socket.IO-Client-Swift 16.1.1, with `forcePolling` or `forceWebsockets`.
 * - `SocketManager._engineDidClose` reconnects at once, and only a failed handshake makes it wait.
 * - `SocketManager._engineDidOpen` repeats the CONNECT, unless the socket was disconnected.
 * - `SocketEngine.createURLs` polls with `b64=1` and no `t`. Starscream sends the WebSocket's URL as its origin.
 */
export class SwiftClient extends StandIn {
  failedHandshakeCount = 0;

  constructor(node, auth, transport) {
    super(node, auth);
    this.#run(transport);
  }

  async #run(transport) {
    while (!this.isStopped) {
      this.handshakeTimes.push(performance.now());
      if (await (transport === "polling" ? this.#poll() : this.#stream())) continue;
      this.failedHandshakeCount++;
      await new Promise((done) => setTimeout(done, 15_000));
    }
  }

  /** Like `#poll`, resolves when the connection ends, to whether it had opened. */
  #stream() {
    const websocket = this.openWebSocket({ origin: this.node.url.replace("http", "ws") });
    let hasOpened = false;
    websocket.on("open", () => (hasOpened = true)).on("message", (data) => this.answer(websocket, data));
    return new Promise((done) => websocket.on("close", () => done(hasOpened)));
  }

  async #poll() {
    let sid = "";
    for (let body; !this.isStopped && (body = await this.#request(sid)) && body !== "1"; ) {
      sid ||= JSON.parse(body.slice(1)).sid;
      for (const reply of body.split("\x1e").map((packet) => this.receive(packet))) {
        if (reply) await this.#request(sid, reply);
      }
    }
    return sid !== "";
  }

  #request(sid, body) {
    const url = `${this.node.url}/socket.io/?transport=polling&b64=1&EIO=4${sid && `&sid=${sid}`}`;
    const headers = { "user-agent": "Shop/1 CFNetwork/1568 Darwin/24", accept: "*/*", "accept-language": "en" };
    return new Promise((done) => {
      const read = async (response) => done(await text(response).then((it) => response.statusCode === 200 && it, () => false));
      request(url, { method: body ? "POST" : "GET", headers }, read).on("error", () => done(false)).end(body);
    });
  }
}
