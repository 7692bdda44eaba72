/** The address of a node's HTTP API, as people write it, in one form. Throws the reason if it is none. */
export function address(given: string): string {
  let url: URL;
  try {
    // What has no scheme would have its host taken for one.
    url = new URL(given.includes("://") ? given : `http://${given}`);
  } catch {
    throw wrong(given, "it must be a URL such as http://127.0.0.1:8081; put an IPv6 address in brackets");
  }
  if (!["http:", "https:"].includes(url.protocol)) throw wrong(given, "it must begin with http:// or https://");
  const path = url.pathname.replace(/\/+$/, "").replace(/\/api\/v1$/, "");
  return `${url.protocol}//${url.host}${path}`;
}

/** A setting without the white space and quotes that `docker run --env-file` leaves around it. */
export function meant(value: string | undefined): string {
  const [, , inner] = /^\s*(["'])(.*)\1\s*$/s.exec(value ?? "") ?? [];
  return (inner ?? value ?? "").trim();
}

/** A key as it can stand in a header, without the end of a line. Quotes count: the node has them, too. */
export function secret(value: string | undefined): string {
  return (value ?? "").replace(/^[\r\n]+|[\r\n]+$/g, "");
}

function wrong(given: string, why: string): TypeError {
  const shown = given.replace(/\/\/[^/@]*@/, "//***@");
  return new TypeError(`the address of the Tidings node is ${JSON.stringify(shown)}: ${why}`);
}
