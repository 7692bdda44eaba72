// Property tests for the package's parser of HTTP responses (RFC 9112):
//   tests/run tests/scenarios/link/response-parser.test.mjs [-- SEED]
import assert from "node:assert/strict";
import { dependency } from "../../clients/link/own-port-kit.mjs";

const path = dependency.resolve("@tidings/socket.io/package.json").replace("package.json", "dist/response-parser.js");
const { ResponseParser, parseHeaders } = dependency(path);

let seed = Number(process.argv[2] ?? 1);
const below = (limit) => Math.floor(((seed = (seed * 48271) % 2147483647) / 2147483647) * limit);
const oneOf = (...all) => all[below(all.length)];
const randomText = (length) => Array.from({ length }, () => oneOf("\r\n", "0", String.fromCharCode(below(256)))).join("");

function split(text) {
  const parts = [];
  for (let at = 0; at < text.length; at += parts.at(-1).length) parts.push(text.slice(at, at + 1 + below(oneOf(3, 400))));
  return parts;
}

const toChunk = (part) => `${part.length.toString(16)}${oneOf("", ";name=value")}\r\n${part}\r\n`;

/** Returns a response's text and what must be parsed from it. */
function randomResponse() {
  const body = randomText(oneOf(0, 1, below(300)));
  const chunked = `${split(body).map(toChunk).join("")}0\r\n${oneOf("", "trailer: 1\r\n")}\r\n`;
  const { framing, content, ...expected } = oneOf(
    { status: 200, framing: `Content-Length: ${body.length}`, content: body, body, isDelimited: true },
    { status: 400, framing: `content-length: ${body.length}\r\nconnection: close`, content: body, body, isDelimited: true },
    { status: 200, framing: "transfer-encoding: chunked", content: chunked, body, isDelimited: true },
    { status: 200, framing: "x-content-length: 1", content: body, body, isDelimited: false },
    { status: 101, framing: "upgrade: websocket", content: body, body, isDelimited: false },
    { status: 204, framing: "x-empty: 1", content: "", body: "", isDelimited: true },
    { status: 200, framing: "content-length: 9", content: "", body: "", isDelimited: true, method: "HEAD" },
  );
  const interim = oneOf("", "HTTP/1.1 100 Continue\r\n\r\n");
  const head = `HTTP/1.1 ${expected.status} Reason\r\nSet-Cookie: a=1\r\n${framing}\r\nset-cookie:b=c:2`;
  return { text: `${interim}${head}\r\n\r\n${content}`, ...expected };
}

function parse(text, method = "GET") {
  const result = { heads: [], body: "", ends: 0 };
  const parser = new ResponseParser(method, {
    head: (head) => result.heads.push(head),
    body: (part, isLast) => {
      assert.equal(result.ends, 0, "data after the last part");
      result.body += part.toString("latin1");
      result.ends += Number(isLast);
    },
  });
  for (const part of split(text)) result.error ??= parser.push(Buffer.from(part, "latin1"));
  const endsBeforeClose = result.ends;
  const isComplete = parser.finish();
  return { ...result, endsBeforeClose, isComplete };
}

for (let round = 0; round < 2000; round += 1) {
  const { text, method, status, body, isDelimited } = randomResponse();
  const parsed = parse(text, method);
  assert.deepEqual(
    [parsed.error, parsed.heads.map((head) => head.status), parsed.body, parsed.ends, parsed.isComplete],
    [undefined, [status], body, 1, true],
    JSON.stringify(text),
  );
  assert.deepEqual(parseHeaders(parsed.heads[0])["set-cookie"], ["a=1", "b=c:2"]);
  if (isDelimited) {
    assert.equal(parsed.endsBeforeClose, 1);
    assert.equal(parse(text.slice(0, below(text.length)), method).isComplete, false, "a truncated response");
    assert.ok(parse(`${text}x`, method).error, "data after the response");
  }
  // Damage never throws, and never yields more than was received.
  const at = below(text.length);
  const damaged = text.slice(0, at) + randomText(below(4)) + text.slice(at + below(4));
  assert.ok(parse(damaged, method).body.length <= damaged.length);
}

assert.match(parse("SSH-2.0\r\n\r\n").error.message, /not HTTP/);
assert.match(parse(`HTTP/1.1 200 OK\r\nx: ${"y".repeat(70_000)}`).error.message, /too long/);
