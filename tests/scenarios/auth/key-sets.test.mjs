// Key sets, and the manual's settings for identity providers.
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, subscribe, tryLogin, userOf } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { createKey, nowSeconds, startIssuer } from "../../clients/lib/tokens.mjs";

const UUID = "5f0c3a1e-7b52-4c8d-9e6f-2a1b3c4d5e6f";

// `claims` follow each provider's description of its access token, named in `source`. `foreign` changes them to those
// of tokens that have the same key but must not log in. `role` is a claim and a value that a channel can require.
const PROVIDERS = {
  auth0: {
    source: "auth0/docs-v2, main/docs/secure/tokens/access-tokens/access-token-profiles.mdx",
    claims: {
      iss: "https://TENANT.auth0.com/",
      sub: "auth0|123456",
      aud: ["https://api.shop.example", "https://TENANT.auth0.com/userinfo"],
      azp: "client",
      scope: "openid profile",
      "https://shop.example/roles": ["admin"],
    },
    foreign: [{ aud: "client" }],
    role: ["https://shop.example/roles", "admin"],
  },
  keycloak: {
    source: "keycloak/keycloak, services/src/main/java/org/keycloak/protocol/oidc/TokenManager.java",
    claims: {
      iss: "https://id.shop.example/realms/REALM",
      sub: UUID,
      aud: "account",
      azp: "CLIENT_ID",
      typ: "Bearer",
      nbf: 0,
      realm_access: { roles: ["offline_access", "admin"] },
    },
    foreign: [{ azp: "other" }, { typ: "ID" }],
    role: ["realm_access.roles", "admin"],
  },
  firebase: {
    source: "firebase/firebase-admin-node, src/auth/token-verifier.ts",
    claims: {
      iss: "https://securetoken.google.com/PROJECT",
      aud: "PROJECT",
      sub: "x".repeat(128),
      admin: true,
      firebase: { identities: {}, sign_in_provider: "password" },
    },
    foreign: [{ iss: "https://securetoken.google.com/other", aud: "other" }],
    role: ["admin", "true"],
  },
  supabase: {
    source: "supabase/supabase, apps/docs/content/guides/auth/jwt-fields.mdx",
    alg: "ES256",
    jwk: { key_ops: ["verify"], ext: true },
    claims: {
      iss: "https://PROJECT.supabase.co/auth/v1",
      aud: "authenticated",
      sub: UUID,
      role: "authenticated",
      is_anonymous: false,
      app_metadata: { provider: "email", plan: "pro" },
    },
    foreign: [{ role: "anon" }, { is_anonymous: true }],
    role: ["app_metadata.plan", "pro"],
  },
  clerk: {
    source: "clerk/clerk-docs, docs/guides/sessions/session-tokens.mdx",
    claims: {
      iss: "https://clerk.shop.example",
      sub: "user_2abc",
      azp: "https://shop.example",
      v: 2,
      o: { id: "org_123", rol: "admin" },
    },
    foreign: [{ azp: "https://other.example" }],
    role: ["o.id", "org_123"],
  },
  cognito: {
    source: "awslabs/aws-jwt-verify, src/jwt-model.ts",
    claims: {
      iss: "https://cognito-idp.REGION.amazonaws.com/POOL",
      sub: UUID,
      client_id: "CLIENT_ID",
      token_use: "access",
      "cognito:groups": ["admin"],
    },
    foreign: [{ client_id: "other" }, { token_use: "id" }],
    role: ["cognito:groups", "admin"],
  },
  entra: {
    source: "MicrosoftDocs/entra-docs, docs/identity-platform/access-token-claims-reference.md",
    jwk: { alg: undefined, x5t: "thumbprint", issuer: "https://login.microsoftonline.com/TENANT/v2.0" },
    claims: {
      iss: "https://login.microsoftonline.com/TENANT/v2.0",
      aud: "API_CLIENT_ID",
      sub: "pairwise",
      oid: UUID,
      scp: "SCOPE orders.read",
      groups: Array(200).fill(UUID),
    },
    foreign: [{ iss: "https://login.microsoftonline.com/other/v2.0" }, { scp: undefined }],
    role: ["scp", "orders.read"],
  },
};

for (const [name, { source, alg = "RS256", jwk, claims, foreign, role }] of Object.entries(PROVIDERS)) {
  check(`${name}: the manual's settings accept its token (${source})`, async (defer) => {
    const key = createKey(alg, "current");
    // Keycloak publishes a key for encryption too.
    const unusable = [{ ...key.jwk, kid: "enc", use: "enc", alg: "RSA-OAEP" }, { kty: "AKP", kid: "future" }];
    const issuer = await startIssuer(defer, [...unusable, { ...key.jwk, alg, ...jwk }]);
    const channel = `[channels.staff]\nrooms = ["staff"]\nclass = "live"\nrequire = { "${role[0]}" = "${role[1]}" }\n`;
    // With this address, the node contacts no provider.
    const env = { TIDINGS_AUTH__JWT__JWKS_URL: `${issuer.url}/keys` };
    const node = await startNode(defer, docExample("frameworks.md", `auth-${name}`) + channel, { env });
    const sign = (changes) => key.sign({ ...claims, exp: nowSeconds() + 600, ...changes }, { typ: "JWT" });
    const socket = await connectClient(node, await sign());
    assert.equal(await userOf(node, socket), claims.oid ?? claims.sub);
    assert.deepEqual(await subscribe(socket, "staff"), ["staff"]);
    for (const changes of foreign) assert.equal(await tryLogin(node, await sign(changes)), "!invalid_token");
  });
}

async function startWithIssuer(defer, settings, { isDown = false } = {}) {
  const [first, second] = [createKey("ES256", "first"), createKey("ES256", "second")];
  const issuer = Object.assign(await startIssuer(defer, [first.jwk]), { isDown });
  const node = await startNode(defer, `[auth.jwt]\nissuer = "${issuer.url}"\naudience = "shop"\n${settings}`);
  const sign = (key, claims, header) => key.sign({ iss: issuer.url, aud: "shop", sub: "ann", ...claims }, header);
  const login = async (...args) => tryLogin(node, await sign(...args));
  return { first, second, issuer, node, sign, login };
}

check("unknown key ids cause no fetch within the cooldown, and a new token is told to retry", async (defer) => {
  const { first, second, issuer, login } = await startWithIssuer(defer, 'jwks_cooldown = "5m"');
  assert.deepEqual(await Promise.all([login(first), login(first), login(first)]), ["ann", "ann", "ann"]);
  for (let id = 0; id < 10; id++) {
    assert.equal(await login(second, {}, { kid: `key-${id}` }), "!unavailable");
    assert.equal(await login(second, { iat: nowSeconds() - 600 }, { kid: `key-${id}` }), "!invalid_token");
  }
  assert.equal(issuer.fetches, 1);
});

check("a new key is fetched when a token names it", async (defer) => {
  const { first, second, issuer, login } = await startWithIssuer(defer, 'jwks_cooldown = "200ms"');
  assert.equal(await login(first), "ann");
  issuer.keys = [first.jwk, second.jwk];
  await until("the new key works", async () => (await login(second)) === "ann");
  assert.equal(issuer.fetches, 2);
});

check("a key that is replaced under the same id is fetched, and no token is rejected meanwhile", async (defer) => {
  const { first, issuer, login } = await startWithIssuer(defer, 'jwks_cooldown = "500ms"');
  assert.equal(await login(first), "ann");
  for (const key of [createKey("ES256", "first"), createKey("EdDSA", "first")]) {
    issuer.keys = [key.jwk];
    assert.equal(await until("a decision", () => login(key).then((outcome) => outcome !== "!unavailable" && outcome)), "ann");
  }
  assert.equal(issuer.fetches, 3);
});

// Java's BigInteger.toByteArray() drops leading zeros and adds a sign byte. Keycloak has published the first.
check("a coordinate without its leading zero, or with an extra one, is accepted", async (defer) => {
  const { issuer, login } = await startWithIssuer(defer, 'jwks_cooldown = "200ms"');
  const bytes = (coordinate) => Buffer.from(coordinate, "base64url");
  let key;
  do key = createKey("ES256", "short");
  while (bytes(key.jwk.x)[0] !== 0);
  const x = bytes(key.jwk.x).subarray(1).toString("base64url");
  const y = Buffer.concat([Buffer.of(0), bytes(key.jwk.y)]).toString("base64url");
  issuer.keys = [{ ...key.jwk, x, y }];
  await until("the key works", async () => (await login(key)) === "ann");
});

check("a withdrawn key is forgotten in the background", async (defer) => {
  const { first, second, issuer, login } = await startWithIssuer(defer, 'jwks_refresh = "200ms"');
  assert.equal(await login(first), "ann");
  issuer.keys = [second.jwk];
  await until("the old key is rejected", async () => (await login(first, { iat: 1 })) === "!invalid_token");
});

check("keys are kept while the issuer is down, even across a restart", async (defer) => {
  const { first, issuer, node, login } = await startWithIssuer(defer, 'jwks_refresh = "200ms"\njwks_cooldown = "200ms"');
  const waitForHealth = (value) =>
    until(`the metric is ${value}`, async () => (await node.metrics()).includes(`auth_key_set_up{issuer="${issuer.url}"} ${value}`));
  assert.equal(await login(first), "ann");
  issuer.isDown = true;
  await waitForHealth(0);
  assert.equal(await login(first), "ann");
  await node.restart("SIGTERM");
  assert.equal(await login(first), "ann");
  issuer.isDown = false;
  await waitForHealth(1);
});

check("without any keys, a client retries until the issuer is back", async (defer) => {
  const { first, issuer, node, sign, login } = await startWithIssuer(defer, 'jwks_cooldown = "200ms"', { isDown: true });
  assert.equal(await login(first), "!unavailable");
  const auth = await sign(first);
  const { code, stdout } = await node.run(["token", "check", auth.token]);
  assert.match(stdout, /returned 503/);
  assert.equal(code, 69);
  assert.match((await node.run(["doctor"])).stdout, /cannot fetch its keys: .*returned 503/);
  const socket = createClient(node, auth, { reconnection: true, reconnectionDelay: 100 });
  await until("the first attempt has failed", () => socket.io.backoff.attempts > 0);
  issuer.isDown = false;
  await until("the client is connected", () => socket.connected);
});

await runChecks();
