// Validates responses against an OpenAPI 3.1 document, and tracks which routes they came from.
import assert from "node:assert/strict";
import Ajv from "ajv-8/dist/2020.js";

const RFC_3339 = /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z$/;

/**
 * Inlines references, and forbids undescribed fields. The document allows them, so that later releases can add some.
 * @param {any} document
 * @param {any} part
 * @returns {any}
 */
function tighten(document, part) {
  if (part === null || typeof part !== "object") return part;
  if (Array.isArray(part)) return part.map((item) => tighten(document, item));
  if (part.$ref) return tighten(document, part.$ref.split("/").slice(1).reduce((it, name) => it[name], document));
  const copy = Object.fromEntries(Object.entries(part).map(([name, it]) => [name, tighten(document, it)]));
  if ([part.type].flat().includes("object")) copy.additionalProperties ??= false;
  return copy;
}

export class Description {
  #ajv = new Ajv({ allErrors: true, formats: { "date-time": RFC_3339, binary: true } });
  #routes;

  /** @param {any} document */
  constructor(document) {
    this.#routes = Object.entries(tighten(document, document.paths)).flatMap(([path, operations]) =>
      Object.entries(operations).map(([method, { responses }]) => {
        const name = `${method.toUpperCase()} ${path}`;
        return { name, pattern: new RegExp(`^${name.replaceAll(/\{\w+\}/g, "[^/]+")}$`), responses, seen: new Set() };
      }),
    );
  }

  /**
   * Asserts that a response's status, headers, content type and body are as described. Returns the body.
   * @param {string} request The method and path.
   * @param {{status: number, headers: Headers}} response
   * @param {string} text
   */
  validate(request, { status, headers }, text) {
    const route = this.#routes.find(({ pattern }) => pattern.test(request.split("?")[0]));
    const described = route?.responses[status];
    assert.ok(described, `${request}: status ${status} is not described`);
    route.seen.add(String(status));
    for (const name of Object.keys(described.headers ?? {})) assert.ok(headers.has(name), `${request}: ${name} is missing`);
    if (!described.content) return assert.equal(text, "", `${request}: the body is not described`);
    const type = headers.get("content-type")?.split(";")[0];
    assert.ok(described.content[type], `${request}: ${type} is not described`);
    const texts = type === "application/x-ndjson" ? text.trimEnd().split("\n") : [text];
    const bodies = texts.map((it) => (type.endsWith("json") ? JSON.parse(it) : it));
    const isValid = this.#ajv.compile(described.content[type].schema);
    for (const body of bodies) {
      if (isValid(body)) continue;
      assert.fail(isValid.errors.map((it) => `${request}: ${it.instancePath} ${it.message} ${JSON.stringify(it.params)}`).join("\n"));
    }
    return bodies[0];
  }

  /** Lists the successful responses that are described but were not validated. */
  untested() {
    return this.#routes.flatMap(({ name, responses, seen }) =>
      Object.keys(responses).filter((status) => Number(status) < 400 && !seen.has(status)).map((status) => `${name} ${status}`),
    );
  }
}
