// Calls of `Api` that start together wait for their turn.
// needs: cores=2
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { API_BACKENDS, PYTHON } from "./backends.mjs";
import { CONFIG, errorOf, hang, note, run, startProxy } from "./support.mjs";

const node = await startNode(atExit, CONFIG);
const times = (count, call) => Promise.all(Array.from({ length: count }, call));

const PROGRAMS = {
  Api: [process.execPath, "--input-type=module", "-e", `
    import { Api } from "@tidings/emitter/api";
    const api = new Api();
    console.log((await Promise.all(Array.from({ length: 10_000 }, () => api.emit({ room: "a", event: "note" })))).length);`],
  AsyncApi: [PYTHON, "-c", `
import asyncio, tidings
async def main():
    async with tidings.AsyncApi() as api:
        print(len(await asyncio.gather(*(api.emit({"room": "a", "event": "note"}) for _ in range(10_000)))))
asyncio.run(main())`],
};

for (const [name, program] of Object.entries(PROGRAMS)) {
  check(`10,000 calls of ${name} at once succeed with 1,024 open files`, async () => {
    const env = { ...process.env, TIDINGS_URL: node.privateUrl, TIDINGS_API_KEY: API_KEY };
    assert.equal(parseInt((await run("prlimit", ["--nofile=1024", ...program], { env, cwd: folder })).stdout), 10_000);
  });
}

// The driver of the blocking Python client has no more threads than turns.
for (const backend of API_BACKENDS.filter(({ name }) => name !== "Python")) {
  check(`${backend.name}: an outage fails the waiting calls unsent`, async (defer) => {
    const proxy = await startProxy(defer, node, hang);
    const api = backend.api(proxy.url, { timeout: 4000 });
    const errors = await times(1000, () => errorOf(api.emit(note("a", 1))));
    const unsent = errors.filter(({ code, maybeApplied }) => code === "connection_failed" && !maybeApplied);
    assert.ok(unsent.length > 500 && proxy.bodies.length <= errors.length - unsent.length, `${unsent.length} unsent, ${proxy.bodies.length} sent`);
  });

  check(`${backend.name}: emits that hang delay no other kind of call`, async (defer) => {
    const proxy = await startProxy(defer, node, (exchange) => (exchange.body?.data === 1 ? hang() : exchange.forward()));
    const api = backend.api(proxy.url);
    times(100, () => api.emit(note("a", 1, { ack: { timeoutMs: 60_000 } }))).catch(() => {});
    await until("they take all their turns", () => proxy.bodies.length === 64);
    await api.emit(note("a", 2));
    assert.equal(proxy.bodies.length, 65);
    let failureCount = 0;
    times(100, () => api.emit(note("a", 1)).catch(() => failureCount++));
    await until("those without `ack` take all theirs", () => proxy.bodies.length >= 129);
    assert.deepEqual([(await api.presence("a")).count, failureCount], [0, 0]);
  });
}

await runChecks({ deadlineMs: 180_000 });
