/** Writes the head of an HTTP/1.1 request. */
import type { OutgoingHttpHeaders } from "node:http";

/** Valid header names and values (RFC 9110, 5.1 and 5.5). */
const HEADER_NAME = /^[\w!#$%&'*+.^`|~-]+$/;
const HEADER_VALUE = /^[\t\x20-\x7e\x80-\xff]*$/;

/** Returns the head of a request. */
export function formatRequest(method: string, path: string, headers: OutgoingHttpHeaders): string {
  return `${method} ${path} HTTP/1.1\r\n${formatHeaders(headers)}\r\n`;
}

/** Returns header lines, each with its line break. Omits invalid ones, which a middleware may have added. */
export function formatHeaders(headers: OutgoingHttpHeaders): string {
  let lines = "";
  for (const name of Object.keys(headers)) {
    const values = headers[name];
    if (values === undefined || !HEADER_NAME.test(name)) continue;
    for (const value of Array.isArray(values) ? values : [String(values)]) {
      if (HEADER_VALUE.test(value)) lines += `${name}: ${value}\r\n`;
    }
  }
  return lines;
}
