// Writes one stream by the steps that support.mjs describes, and prints what happens.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { installed } from "../../clients/link/installed.mjs";

const { Api } = await installed("emitter", "api");
const [room, steps] = [process.argv[2], JSON.parse(process.argv[3])];
const input = createInterface(process.stdin)[Symbol.asyncIterator]();

async function* produce(signal) {
  signal.onabort = () => signal.reason.name === "AbortError" && console.log("interrupted");
  for (const [step, value, intervalMs] of steps) {
    if (step === "fail") throw new Error("a secret");
    if (step === "print") console.log(value);
    if (step === "gate") await input.next();
    if (step === "hang") await new Promise(() => {});
    if (step === "chunks") yield* value;
    for (let number = value?.[0]; step === "tokens" && number < value[1]; number++) {
      yield `${number} `.padStart(5);
      if (intervalMs) await sleep(intervalMs);
    }
  }
}

try {
  const { ended } = await new Api().startStream(room, produce, { onError: (error) => console.log(error.code ?? error.message) });
  console.log(await ended);
} catch (error) {
  console.log(error.code);
}
process.stdin.destroy();
