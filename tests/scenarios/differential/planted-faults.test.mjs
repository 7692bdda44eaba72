// Tests the differential test: it must find faults that are planted in a stock server and reduce them
// to a few steps, and the package's README must list the differences that it accepts.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { checkSeeds, formatFailure, shrinkFailure } from "../../models/differential/check.mjs";
import { KNOWN_DIFFERENCES } from "../../models/differential/known.mjs";
import { stockWay } from "../../models/differential/ways.mjs";

/** Returns a way whose adapter passes the arguments of one method through `change`. */
function faultyWay(method, change) {
  return stockWay(`faulty ${method}`, (io) => {
    const Adapter = io.adapter();
    class FaultyAdapter extends Adapter {
      [method](...args) {
        return super[method](...change(...args));
      }
    }
    io.adapter(FaultyAdapter);
  });
}

const ignoresExcept = faultyWay("broadcast", (packet, options) => [packet, { ...options, except: new Set() }]);
const convertsRooms = faultyWay("addAll", (id, rooms) => [id, new Set([...rooms].map(String))]);

for (const [way, evidence] of [[ignoresExcept, /\.except\(|\.broadcast|socket\.to\(/], [convertsRooms, /[jJ]oin\(/]]) {
  let failure;
  for (let seed = 1; !failure; seed += 1) {
    assert.ok(seed <= 100, `100 programs did not find the ${way.name}`);
    [failure] = (await checkSeeds([seed], [way])).failures;
  }
  const shrunk = await shrinkFailure(failure);
  const report = formatFailure(shrunk);
  console.log(report);
  assert.ok(shrunk.program.steps.length <= 3, report);
  assert.match(report, evidence);
}

const readme = readFileSync(new URL("../../../packaging/socket.io/README.md", import.meta.url), "utf8");
for (const { key } of KNOWN_DIFFERENCES) assert.ok(readme.includes(key), `the package's README does not list: ${key}`);
process.exit(0);
