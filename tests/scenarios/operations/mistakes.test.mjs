// Mistakes in setting up logins, hooks and ports lead to their cause.
// needs: nodes=2
import assert from "node:assert/strict";
import { get } from "node:http";
import { buffer } from "node:stream/consumers";
import { gunzipSync } from "node:zlib";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf, tryLogin } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { API_KEY, Node, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG, SECRET } from "../../clients/lib/tokens.mjs";

const hook = (url, event, more = "") => `[[hooks]]\nurl = "${url}"\nevents = ["${event}"]\nsecret = "what both sides know"\n${more}\n`;
const doctor = async (node) => (await node.run(["doctor"])).stdout.replaceAll(/\s+/g, " ");
const tryCookie = (node, cookie) => outcomeOf(createClient(node, {}, { extraHeaders: { cookie } }));
const thrice = (action) => Promise.all([1, 2, 3].map(action));

async function startWithRoute(defer, respond) {
  return startNode(defer, `[auth.forward]\nurl = "${await serveJson(defer, respond)}"\ncookies = ["sessionid"]\n`);
}

check("doctor reports a login route that fails", async (defer) => {
  const node = await startWithRoute(defer, () => [400, {}]);
  assert.equal(await tryCookie(node, "sessionid=a"), "unavailable");
  assert.match(await doctor(node), /cannot ask the application about a client's login/);
});

check("doctor reports a wrong cookie name, and rejected cookies, until a login succeeds", async (defer) => {
  const node = await startWithRoute(defer, ({ headers }) => [headers.cookie === "sessionid=good" ? 200 : 401, { id: "ann" }]);
  await thrice(() => tryCookie(node, "session=good"));
  await thrice(() => tryCookie(node, "sessionid=ended"));
  assert.match(node.log, /no cookie named sessionid.*auth\.forward\.cookies/);
  assert.match(await doctor(node), /sent no login cookie.*does not accept its login/);
  assert.equal(await tryCookie(node, "sessionid=good"), "connected");
  assert.doesNotMatch(await doctor(node), /rejected a client/);
});

check("doctor reports invalid tokens, but not expired ones", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG);
  await thrice(() => outcomeOf(createClient(node, hs256({ sub: "ann", exp: 1 }))));
  assert.doesNotMatch(await doctor(node), /rejected a client/);
  await outcomeOf(createClient(node, { token: `${hs256({ sub: "ann" }).token.slice(0, -4)}AAAA` }));
  assert.match(await doctor(node), /rejected a client's token/);
});

check("a token whose times are in milliseconds is told so", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG);
  for (const claim of ["exp", "nbf", "iat"]) {
    const auth = hs256({ sub: "ann", [claim]: Date.now() });
    const cause = new RegExp(`${claim} .*seconds, not milliseconds`);
    const { message, data } = await new Promise((resolve) => createClient(node, auth).on("connect_error", resolve).on("connect", () => resolve({})));
    assert.equal(data?.code, "invalid_token", claim);
    assert.match(message, cause);
    assert.match((await node.run(["token", "check"], auth.token)).stdout, cause);
  }
});

check("whitespace around a secret's variable is removed, and invisible characters are reported", async (defer) => {
  const env = { TIDINGS_AUTH__JWT__SECRET: `${SECRET} `, TIDINGS_API_KEY: ` ${API_KEY}\t`, TIDINGS_SESSION__SECRET: "pasted\u200b" };
  const node = await startNode(defer, "", { env });
  assert.equal(await tryLogin(node, hs256({ sub: "ann" })), "ann");
  for (const warning of [/JWT__SECRET starts or ends with whitespace/, /API_KEY starts or ends/, /session\.secret: .*invisible/]) {
    assert.match(node.log, warning);
  }
});

check("the reply to tidings:recovery is not compressed", async (defer) => {
  const node = await startNode(defer, JWT_CONFIG);
  let url = `${node.url}/socket.io/?EIO=4&transport=polling`;
  url += `&sid=${JSON.parse((await (await fetch(url)).text()).slice(1)).sid}`;
  await fetch(url, { method: "POST", body: `40${JSON.stringify(hs256({ sub: "ann" }))}` });
  const { pid, sid } = JSON.parse((await (await fetch(url)).text()).slice(2));
  await node.emit(sid, pid.repeat(200));
  await fetch(url, { method: "POST", body: '421["tidings:recovery"]' });
  const response = await new Promise((resolve) => get(url, { headers: { "accept-encoding": "gzip" } }, resolve));
  const body = await buffer(response);
  assert.equal(response.headers["content-encoding"], "gzip");
  assert.ok(body.includes(`431[{"ok":true,"recovered":false,"pid":"${pid}"}]`), String(gunzipSync(body)).slice(-100));
});

check("only a renewed cookie with an expiry causes the warning about early logouts", async (defer) => {
  const setCookie = (cookie) => (cookie === "sessionid=lasting" ? "s=1; path=/; Max-Age=60" : "expires=1; path=/; httponly");
  const node = await startWithRoute(defer, ({ headers }) => [200, { id: "ann" }, { "set-cookie": setCookie(headers.cookie) }]);
  await tryCookie(node, "sessionid=rails");
  await tryCookie(node, "other=1");
  await until("the later line is logged", () => node.log.includes("sent no login cookie"));
  assert.doesNotMatch(node.log, /logged out early/);
  await tryCookie(node, "sessionid=lasting");
  await until("it warns", () => node.log.includes("logged out early"));
});

check("a hook sends its headers, which cannot replace the signature, and a 403 names CSRF", async (defer) => {
  let received;
  const url = await serveJson(defer, ({ headers }) => ((received = headers), [403, {}]));
  const node = await startNode(defer, hook(url, "order", `headers = { host = "app.example", tidings-signature = "mine" }`));
  await (await connectClient(node, await node.session("ann"))).emitWithAck("order");
  assert.equal(received.host, "app.example");
  assert.match(received["tidings-signature"], /^t=\d+,v1=/);
  await until("the log has the hint", () => node.log.includes("CSRF"));
});

check("check warns of a hook for an unsubscribe", async (defer) => {
  const { code, stdout } = await new Node(defer, hook("http://127.0.0.1:1/", "unsubscribe:trades")).run(["check"]);
  assert.equal(code, 0);
  assert.match(stdout.replaceAll(/\s+/g, " "), /"unsubscribe:trades", but the node handles that itself/);
});

check("each port names the other one", async (defer) => {
  const node = await startNode(defer, "");
  const failure = async (url, options) => fetch(url, options).then(async (it) => `${it.status} ${await it.text()}`);
  assert.match(await failure(`${node.url}/api/v1/emit`, { method: "POST", headers: { authorization: `Bearer ${API_KEY}` } }), /^404 .*listen\.private/);
  for (const path of ["/socket.io/?EIO=4&transport=polling", "/events"]) assert.match(await failure(node.privateUrl + path), /^404 .*listen\.public/);
  assert.match(await doctor(node), /to the port of the HTTP API.*to the clients' port/);
});

check("serve and check say that they have not read the tidings.toml beside them", async (defer) => {
  const [unnamed, named] = [await startNode(defer, "", { env: { TIDINGS_CONFIG: undefined } }), await startNode(defer, "")];
  await until("it warns", () => unnamed.log.includes("no settings file was read"));
  assert.match((await unnamed.run(["check"])).stderr, /--config tidings\.toml/);
  assert.doesNotMatch(named.log + (await named.run(["check"])).stderr, /no settings file/);
});

await runChecks();
