// Rails with the settings, the login route, the outbox and the relay of docs/frameworks.md.
// needs: long
import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { untilListening } from "../../clients/lib/addresses.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, Node } from "../../clients/lib/node.mjs";
import { fromRoot, start, startPostgres, untilPrinted } from "./board-site.mjs";
import { TIMEOUT_MS } from "./support.mjs";

const PORT = 17390;
const SCRIPT = fromRoot("tests/scenarios/examples/rails_app.rb");
const CHANNEL = `
[channels.project]
rooms = ["project:{id}"]
class = "recoverable"
params.id.claim = "projects"
`;
const example = (name) => docExample("frameworks.md", `framework-${name}`);

check("Rails: login, rollback, a node that is down, removal and logout", async (defer) => {
  const node = new Node(defer, example("rails") + CHANNEL, { hasFixedPorts: true });
  node.env.TIDINGS_AUTH__FORWARD__URL = `http://${node.host}:${PORT}/api/me`;
  const env = {
    ...(await startPostgres()),
    ...Object.fromEntries(["app", "outbox", "relay", "table"].map((it) => [`MANUAL_${it.toUpperCase()}`, example(`rails-${it}`)])),
    DATABASE_URL: "postgresql:///postgres",
    LANG: "C.UTF-8",
    RAILS_ENV: "production",
    SECRET_KEY_BASE: "a secret",
    TIDINGS_API_KEY: API_KEY,
    TIDINGS_URL: node.privateUrl,
  };
  const web = start("ruby", [SCRIPT, "web", node.host, String(PORT)], env);
  await untilListening(node.host, PORT).catch(() => assert.fail(web.output));
  const relay = start("ruby", [SCRIPT, "relay"], env);

  /** Posts as the proxy would, and returns the new cookie. */
  async function post(path, cookie = "") {
    const headers = { host: "app.example", "x-forwarded-proto": "https", cookie };
    const [response] = await once(http.request({ host: node.host, port: PORT, method: "POST", path, headers }).end(), "response");
    assert.equal(response.resume().statusCode, 204, web.output);
    return response.headers["set-cookie"]?.[0].split(";")[0];
  }

  async function listen(cookie) {
    const request = http.get(`${node.url}/events?format=raw&subscribe=project&project.id=1`, { headers: { cookie } });
    defer(() => request.destroy());
    const [response] = await once(request, "response");
    const stream = { status: response.statusCode, text: "" };
    response.on("data", (chunk) => (stream.text += chunk)).on("error", () => {});
    stream.until = (text) => until(() => `${text} in ${stream.text}\n${relay.output}${node.log}`, () => stream.text.includes(text), TIMEOUT_MS);
    if (stream.status === 200) await stream.until("tidings:reload");
    return stream;
  }

  await post("/say?text=early");
  await untilPrinted(relay, /failed to send outbox row 1, retrying/);
  await (await node.start()).waitUntilReady();
  await until("the row is sent", async () => (await node.api("GET", "/rooms/project:1/history")).events.length === 1, TIMEOUT_MS);

  const [ann, annsPhone, bob] = [await post("/log_in?id=1"), await post("/log_in?id=1"), await post("/log_in?id=2")];
  const [anns, phones, bobs] = [await listen(ann), await listen(annsPhone), await listen(bob)];
  assert.equal((await listen("_board_session=forged")).status, 401);
  for (const path of ["/say?text=rollback", "/say?text=%3Cb%3E", "/remove?id=2", "/say?text=secret"]) await post(path);
  await anns.until("secret");
  await bobs.until("tidings:rooms:lost");
  assert.deepEqual(bobs.text.match(/<li>.*/g), ["<li>&lt;b&gt;</li>"]);
  assert.equal((await listen(bob)).status, 403);

  await post("/log_out", ann);
  await anns.until("tidings:disconnect");
  assert.equal((await listen(ann)).status, 401);
  await post("/say?text=last");
  await phones.until("last");
  assert.doesNotMatch(node.log, /WARN.*auth\.forward sets a cookie/);
});

await runChecks({ deadlineMs: 2 * TIMEOUT_MS });
