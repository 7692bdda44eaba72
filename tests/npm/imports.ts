// Every import form that compiles must also run. tests/npm/check compiles this file as an ES module
// and as a CommonJS module, in an application that has installed both packages.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { resolve } from "node:path";
import { test } from "node:test";
import emitterDefault, { Emitter, type Options } from "@tidings/emitter";
import * as emitterNamespace from "@tidings/emitter";
import serverDefault, { type AdapterOptions, createAdapter, Namespace, Server, Socket } from "@tidings/socket.io";
import * as serverNamespace from "@tidings/socket.io";
import { Server as StockServer } from "socket.io";

const load = createRequire(resolve("package.json"));

test("every import form of the emitter gives the same class", async () => {
  const dynamic = await import("@tidings/emitter");
  const required: typeof emitterDefault = load("@tidings/emitter");
  for (const form of [emitterDefault, emitterNamespace, dynamic, dynamic.default, required]) {
    assert.equal(form.Emitter, Emitter);
  }
});

test("the emitter's default import is the module, in types and at run time", () => {
  const constructor: new (options: Options) => emitterDefault.Emitter = emitterDefault.Emitter;
  assert.equal(constructor, Emitter);
  // @ts-expect-error The module is not the class. This also fails if the types decay to `any`.
  assert.throws(() => new emitterDefault(), TypeError);
});

test("every import form of the server gives the same classes", async () => {
  const dynamic = await import("@tidings/socket.io");
  const required: typeof serverDefault = load("@tidings/socket.io");
  for (const form of [serverDefault, serverNamespace, dynamic, dynamic.default, required]) {
    assert.equal(form.Server, Server);
    assert.equal(form.Namespace, Namespace);
    assert.equal(form.Socket, Socket);
    assert.equal(form.createAdapter, createAdapter);
  }
  // @ts-expect-error There is no such export. This fails if the types decay to `any`.
  assert.equal(serverDefault.Emitter, undefined);
});

test("the required server module is a function, as Socket.IO's is", () => {
  assert.equal(typeof load("@tidings/socket.io"), "function");
});

test("Socket.IO's own server takes the adapter, as an option and by its method", async () => {
  // A server that never answers stands in for the node.
  const node = createServer().listen(0, "127.0.0.1").unref();
  await once(node, "listening");
  const options: AdapterOptions = { tidings: `http://127.0.0.1:${(node.address() as AddressInfo).port}`, key: "key" };
  const typed = new StockServer<{ ping: () => void }, { pong: () => void }>(createServer());
  const untyped = new StockServer(createServer(), { adapter: createAdapter(options) });
  for (const io of [untyped, typed.adapter(createAdapter(options))]) {
    assert.ok("allRooms" in io.of("/").adapter);
    await io.close();
  }
  node.close();
  // @ts-expect-error Redis clients are not options. This also fails if the types decay to `any`.
  assert.throws(() => createAdapter({ duplicate() {} }), TypeError);
});
