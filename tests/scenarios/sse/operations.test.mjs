// Operators' commands treat event streams like other sockets.
// needs: nodes=3
import assert from "node:assert/strict";
import { EventSource } from "eventsource";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const nodes = await startCluster(atExit, 3, `${JWT_CONFIG}
[channels.chat]
rooms = ["chat:{id}"]
open = true
class = "recoverable"
`);

/** Opens a stream at the first node, which reconnects at the one that `chooseNode` returns. */
async function openStream(defer, user, chooseNode = () => nodes[0]) {
  const { token } = hs256({ sub: user });
  const stream = { token, recoveries: [], notes: [] };
  const path = `/events?subscribe=chat&chat.id=tea&token=${token}`;
  const source = new EventSource(nodes[0].url + path, {
    fetch: (url, init) => fetch(stream.recoveries.length ? chooseNode().url + path : url, init),
  });
  defer(() => source.close());
  source.onmessage = ({ data }) => {
    const { event, args: [argument] } = JSON.parse(data);
    if (event === "connect") stream.recoveries.push(argument.recovered);
    if (event === "note") stream.notes.push(argument);
  };
  await until("the stream opens", () => stream.recoveries.length);
  return stream;
}

check("a rebalance moves streams, which resume", async (defer) => {
  let turn = 0;
  const streams = [];
  for (let user = 0; user < 12; user++) streams.push(await openStream(defer, `user${user}`, () => nodes[1 + (turn++ % 2)]));
  await nodes[0].run(["cluster", "rebalance"]);
  await nodes[0].emit("chat:tea", "after");
  await until("all streams have the event", () => streams.every(({ notes }) => notes.includes("after")));
  const recoveries = streams.flatMap((it) => it.recoveries.slice(1));
  assert.ok(recoveries.length >= 6 && recoveries.every(Boolean), `${recoveries}`);
});

check("tail shows a stream without its token", async (defer) => {
  const tail = nodes[1].spawn(["tail", "--user", "ann"]);
  defer(() => tail.kill("SIGKILL"));
  let text = "";
  tail.stdout.on("data", (chunk) => (text += chunk));
  await until("all nodes record", () => text.match(/watching/g)?.length >= nodes.length);
  const { token } = await openStream(defer, "ann");
  await nodes[2].emit("chat:tea", "hello");
  await until("the lines", () => [/connect .*sse from/, /room=.*chat:tea/, /recipients=1/].every((it) => it.test(text)));
  assert.ok(!text.includes(token));
});

await runChecks({ isSerial: true });
