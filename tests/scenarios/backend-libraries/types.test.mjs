// Compares the types of each method of `Api` with its route in the OpenAPI description that a node serves.
// A *shape* lists every nested field as `path: type`, and marks required ones with `path: required`.
import assert from "node:assert/strict";
import ts from "typescript";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { pathOf, PYTHON } from "./backends.mjs";
import { run } from "./support.mjs";

const OPERATION_IDS = { getSession: "session", logOutUser: "deleteSessions" };
/** These throw instead of returning `unreachable`. */
const CONFIRMED = /join|leave|disconnect|logOut|deleteSession/;
const WITHOUT_ROUTE = /Stream$|^offset$/;

const node = await startNode(atExit, "");
const document = await (await node.request("GET", "/api/openapi.json")).json();
const resolve = (it) => (it.$ref ? resolve(it.$ref.split("/").slice(1).reduce((part, name) => part[name], document)) : it);

function shapeOf(reference, path) {
  const schema = resolve(reference);
  // A batch throws instead of returning errors.
  if (schema.properties?.error) return [];
  const variants = (schema.oneOf ?? schema.anyOf)?.map((it) => shapeOf(it, path));
  if (variants) return variants.flat().filter((line) => !line.endsWith("required") || variants.every((it) => it.includes(line)));
  if (schema.items) return shapeOf(schema.items, `${path}[]`);
  const fields = Object.entries(schema.properties ?? {}).flatMap(([name, it]) => shapeOf(it, `${path}.${name}`));
  const types = [schema.type ?? (schema.enum ? "string" : "any")].flat().map((type) => `${path}: ${type.replace("integer", "number")}`);
  return [...types, ...fields, ...(schema.required ?? []).map((name) => `${path}.${name}: required`)];
}

function describedTypes(method) {
  const operations = Object.values(document.paths).flatMap(Object.values);
  const { requestBody, parameters = [], responses } = operations.find((it) => it.operationId === (OPERATION_IDS[method] ?? method));
  const schemaOf = (it) => it && resolve(it).content?.["application/json"].schema;
  const query = parameters.map(resolve).filter((it) => it.in === "query").map((it) => [it.name, it.schema]);
  // Without a body or query, the method's last parameter is a name in the path.
  const input = schemaOf(requestBody) ?? (query.length > 0 ? { type: "object", properties: Object.fromEntries(query) } : { type: "string" });
  return { input, output: { oneOf: Object.entries(responses).flatMap(([status, it]) => (status < 300 && schemaOf(it)) || []) } };
}

function assertMatch(methods) {
  // In a request, null counts as absent.
  const inputLines = (input) => shapeOf(input, "input").filter((line) => !line.endsWith("null"));
  const lines = ({ input, output }) => [...new Set([...inputLines(input), ...shapeOf(output, "output")])].sort();
  assert.equal(Object.keys(methods).length, 15);
  for (const [method, types] of Object.entries(methods)) {
    const expected = lines(describedTypes(method)).filter((line) => !(CONFIRMED.test(method) && line.includes("unreachable")));
    assert.deepEqual({ [method]: lines(types) }, { [method]: expected });
  }
}

check("Python", async () => {
  const [blocking, asynchronous] = JSON.parse((await run(PYTHON, [pathOf("schemas.py")])).stdout);
  assertMatch(blocking);
  assertMatch(asynchronous);
});

check("TypeScript", () => {
  const file = pathOf("usage.mts");
  const paths = { "@tidings/emitter/api": [`${folder}/node_modules/@tidings/emitter/api.d.mts`] };
  const program = ts.createProgram([file], { strict: true, module: ts.ModuleKind.Node16, lib: ["lib.es2022.d.ts", "lib.webworker.d.ts"], types: [], skipDefaultLibCheck: true, paths });
  assert.equal(ts.formatDiagnostics(ts.getPreEmitDiagnostics(program), ts.createCompilerHost({})), "");
  const checker = program.getTypeChecker();
  const { StringLike, NumberLike, BooleanLike, Null, Unknown, Undefined } = ts.TypeFlags;
  const primitives = Object.entries({ string: StringLike, number: NumberLike, boolean: BooleanLike, null: Null, any: Unknown });

  const union = (types) => ({ oneOf: types.filter((it) => !(it.flags & Undefined)).map(schemaOf) });
  function schemaOf(type) {
    if (type.isUnion()) return union(type.types);
    const primitive = primitives.find(([, flag]) => type.flags & flag);
    if (primitive) return { type: primitive[0] };
    if (checker.isArrayType(type)) return { items: schemaOf(checker.getTypeArguments(type)[0]) };
    const fields = type.getProperties();
    return {
      type: "object",
      properties: Object.fromEntries(fields.map((it) => [it.name, union([checker.getTypeOfSymbol(it)])])),
      required: fields.filter((it) => !(it.flags & ts.SymbolFlags.Optional)).map((it) => it.name),
    };
  }

  const [untyped] = checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file)));
  const methods = {};
  for (const member of checker.getTypeOfSymbol(untyped).getProperties()) {
    const signatures = checker.getTypeOfSymbol(member).getCallSignatures();
    if (signatures.length === 0 || WITHOUT_ROUTE.test(member.name)) continue;
    methods[member.name] = {
      input: union(signatures.map((it) => checker.getTypeOfSymbol(it.parameters.at(-1)))),
      output: union(signatures.map((it) => checker.getAwaitedType(it.getReturnType()))),
    };
  }
  assertMatch(methods);
});

await runChecks();
