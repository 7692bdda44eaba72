// A minimal Engine.IO client that exposes WebSocket frames and HTTP bodies as they travel.
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import { buffer } from "node:stream/consumers";
import { constants, deflateRawSync, inflateRawSync } from "node:zlib";
import { until } from "./check.mjs";

export const FIN = 0x80;
export const RSV1 = 0x40;
export const OPCODE = { continuation: 0, text: 1, binary: 2, close: 8, ping: 9, pong: 10 };

const SYNC_MARKER = Buffer.from([0, 0, 0xff, 0xff]);
const SYNC_FLUSH = { finishFlush: constants.Z_SYNC_FLUSH };

/** Compresses a message as RFC 7692, section 7.2.1 describes. */
export const deflateMessage = (data) => deflateRawSync(data, SYNC_FLUSH).subarray(0, -SYNC_MARKER.length);

function startRequest(url, query, options) {
  const client = url.startsWith("https") ? https : http;
  return client.request(`${url}/socket.io/?EIO=4&${query}`, { agent: false, ...options });
}

/** Sends a polling request. Returns the response's headers and its undecoded body. */
export async function pollingRequest(url, sid, { body, headers } = {}) {
  const query = `transport=polling${sid ? `&sid=${sid}` : ""}`;
  const request = startRequest(url, query, { method: body ? "POST" : "GET", headers });
  const [response] = await once(request.end(body), "response");
  assert.equal(response.statusCode, 200);
  return { headers: response.headers, body: await buffer(response) };
}

export class RawWebSocket {
  #socket;
  #unparsed = Buffer.alloc(0);
  #frames = [];

  /** Opens a WebSocket: a new connection, or the upgrade of the connection `sid`. */
  static async open(url, { sid, headers }) {
    const request = startRequest(url, `transport=websocket${sid ? `&sid=${sid}` : ""}`, {
      headers: {
        connection: "Upgrade",
        upgrade: "websocket",
        "sec-websocket-version": "13",
        "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
        ...headers,
      },
    });
    const [response, socket, head] = await once(request.end(), "upgrade");
    return new RawWebSocket(socket, head, response.headers["sec-websocket-extensions"]);
  }

  constructor(socket, head, extensions) {
    this.extensions = extensions;
    this.#socket = socket;
    this.#parse(head);
    socket.on("data", (bytes) => this.#parse(bytes));
    // A lost connection shows as a frame that never arrives.
    socket.on("error", () => {});
  }

  /** Writes frames, each given as its first byte and its payload, with one system call. */
  send(...frames) {
    const encoded = frames.map(([firstByte, data]) => {
      const payload = Buffer.from(data);
      assert.ok(payload.length <= 0xffff);
      const length = payload.length < 126 ? [0x80 | payload.length] : [0xfe, payload.length >> 8, payload.length];
      // A masking key of zero leaves the payload as it is.
      return Buffer.concat([Buffer.from([firstByte, ...length, 0, 0, 0, 0]), payload]);
    });
    this.#socket.write(Buffer.concat(encoded));
  }

  sendText(text) {
    this.send([FIN | OPCODE.text, text]);
  }

  /** Returns the next frame. Each is inflated on its own, so context takeover would fail. */
  async nextFrame() {
    const { firstByte, payload } = this.#frames.shift() ?? (await until("a frame", () => this.#frames.shift()));
    const isCompressed = (firstByte & RSV1) !== 0;
    const data = isCompressed ? inflateRawSync(Buffer.concat([payload, SYNC_MARKER]), SYNC_FLUSH) : payload;
    return { opcode: firstByte & 0x0f, isCompressed, wireLength: payload.length, data, text: data.toString() };
  }

  destroy() {
    this.#socket.destroy();
  }

  #parse(bytes) {
    let rest = Buffer.concat([this.#unparsed, bytes]);
    while (rest.length >= 2) {
      const start = { 126: 4, 127: 10 }[rest[1]] ?? 2;
      if (rest.length < start) break;
      const length = start === 2 ? rest[1] : start === 4 ? rest.readUInt16BE(2) : rest.readUInt32BE(6);
      if (rest.length < start + length) break;
      this.#frames.push({ firstByte: rest[0], payload: rest.subarray(start, start + length) });
      rest = rest.subarray(start + length);
    }
    this.#unparsed = rest;
  }
}
