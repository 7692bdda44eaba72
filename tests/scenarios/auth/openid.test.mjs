// Chromium logs in at a real OpenID provider, whose tokens live 5 s, and runs the manual's client. It must get every
// event once and in order, over a key rotation, an outage of the provider and a killed node.
// needs: nodes=3
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { createServer } from "node:http";
import Provider from "oidc-provider";
import { sleep, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { createKey } from "../../clients/lib/tokens.mjs";
import { openBrowser } from "../../browser/chromium.mjs";
import { bundle, listen, startBalancer, startSite } from "../../browser/site.mjs";

const TIMEOUT_MS = 60_000;
const EMIT_INTERVAL_MS = 50;
const AUDIENCE = "urn:shop";
const VERIFIER = "the-code-verifier-of-this-test-with-more-than-43-characters";

/** The provider's storage, which outlasts its restarts. */
const rows = new Map();
const createAdapter = (model) => ({
  upsert: async (id, row) => rows.set(`${model} ${id}`, row),
  find: async (id) => rows.get(`${model} ${id}`),
  findByUid: async (uid) => [...rows.values()].find((row) => row.kind === model && row.uid === uid),
  consume: async (id) => (rows.get(`${model} ${id}`).consumed = Date.now() / 1000),
  destroy: async (id) => rows.delete(`${model} ${id}`),
});

const site = await startSite();
let provider;
let refusedTokenRequests = 0;
const issuer = await listen(
  createServer((request, response) => {
    if (provider) return provider(request, response);
    if (request.url === "/token") refusedTokenRequests++;
    request.destroy();
  }),
);

function createProvider(kid) {
  const resourceServer = { scope: "events", audience: AUDIENCE, accessTokenFormat: "jwt" };
  const grants = ["authorization_code", "refresh_token"];
  return new Provider(issuer, {
    adapter: createAdapter,
    clients: [{ client_id: "page", token_endpoint_auth_method: "none", redirect_uris: [site.url], grant_types: grants }],
    jwks: { keys: [{ ...createKey("RS256").privateKey.export({ format: "jwk" }), kid }] },
    cookies: { keys: ["the cookie key of this test"] },
    ttl: { AccessToken: 5 },
    clientBasedCORS: () => true,
    issueRefreshToken: () => true,
    rotateRefreshToken: false,
    extraTokenClaims: () => ({ projects: ["apollo"] }),
    features: {
      resourceIndicators: { defaultResource: () => AUDIENCE, useGrantedResource: () => true, getResourceServerInfo: () => resourceServer },
    },
  }).callback();
}

provider = createProvider("first");
const config = `
  http.origins = ["${site.url}"]
  auth.connect_timeout = "3s"
  auth.jwt = { issuer = "${issuer}", audience = "${AUDIENCE}", token_type = "at+jwt", leeway = "0s", jwks_cooldown = "1s" }
  [channels.project]
  rooms = ["project:{id}"]
  class = "recoverable"
  max_entries = 10000
  params.id.claim = "projects"`;
const nodes = await startCluster(atExit, 3, config);
const balancer = await startBalancer(nodes[2]);
site.script = await bundle(
  `${docExample("auth.md", "auth-client")}
  window.recoveries = [];
  socket.on("connect", () => recoveries.push(socket.recovered));`,
  `export const NODE = "${balancer.url}";
  let grant = { grant_type: "authorization_code", code: new URLSearchParams(location.search).get("code"), code_verifier: "${VERIFIER}" };
  export async function getToken() {
    const body = new URLSearchParams({ client_id: "page", redirect_uri: "${site.url}", ...grant });
    const { access_token, refresh_token } = await (await fetch("${issuer}/token", { method: "POST", body })).json();
    grant = { grant_type: "refresh_token", refresh_token };
    return access_token;
  }`,
);

const { context, closeBrowser } = await openBrowser();
try {
  // The provider's login page asks for a web font.
  await context.route(({ hostname }) => hostname !== "127.0.0.1", (route) => route.abort());
  const page = await context.newPage();
  const received = [];
  page.on("console", (message) => message.text().startsWith("changed ") && received.push(Number(message.text().slice(8))));
  const login = new URLSearchParams({
    client_id: "page",
    response_type: "code",
    scope: "openid events",
    redirect_uri: site.url,
    code_challenge: createHash("sha256").update(VERIFIER).digest("base64url"),
    code_challenge_method: "S256",
  });
  await page.goto(`${issuer}/auth?${login}`);
  await page.fill("[name=login]", "ann");
  await page.fill("[name=password]", "any");
  await page.click("[type=submit]");
  await page.getByText("Continue").click();
  const members = () => nodes[0].api("GET", "/rooms/project:apollo/presence");
  await until("the page has subscribed", async () => (await members()).users[0]?.userId === "ann", TIMEOUT_MS);

  const sent = [];
  let isEmitting = true;
  const emitting = (async () => {
    for (let id = 0; isEmitting; await sleep(EMIT_INTERVAL_MS)) {
      const body = { room: "project:apollo", event: "task:changed", data: { id }, id: `event-${id}` };
      if ((await nodes[0].request("POST", "/api/v1/emit", body)).ok) sent.push(id++);
    }
  })();
  const recoveries = () => page.evaluate(() => window.recoveries);
  const waitForConnects = async (what, count) => {
    const expected = (await recoveries()).length + count;
    await until(what, async () => (await recoveries()).length >= expected, TIMEOUT_MS);
  };

  await waitForConnects("a connect after the first token has expired", 1);
  const rotated = createProvider("second");
  provider = rotated;
  await waitForConnects("a connect with the new key", 1);
  provider = undefined;
  await until("the page has failed to get a token twice", () => refusedTokenRequests >= 2, TIMEOUT_MS);
  provider = rotated;
  await waitForConnects("a connect after the outage", 1);
  await nodes[2].stop("SIGKILL");
  balancer.switchTo(nodes[1]);
  await waitForConnects("a connect to another node, and one after its expiry", 2);

  isEmitting = false;
  await emitting;
  await until("all events", () => received.at(-1) === sent.at(-1), TIMEOUT_MS);
  assert.deepEqual(received, sent);
  assert.equal((await recoveries()).lastIndexOf(false), 0);
  console.log(`${sent.length} events over ${(await recoveries()).length - 1} recoveries`);
} finally {
  await closeBrowser();
}
process.exit();
