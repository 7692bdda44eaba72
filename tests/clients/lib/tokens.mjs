// Tokens and key sets, made by the libraries that applications use.
import { generateKeyPairSync } from "node:crypto";
import { SignJWT } from "jose";
import jsonwebtoken from "jsonwebtoken";
import { serveJson } from "./json-server.mjs";

export const SECRET = "a secret of the login tests, with more than 32 bytes";

/** The settings for tokens of `hs256`. */
export const JWT_CONFIG = `[auth.jwt]\nsecret = "${SECRET}"\nleeway = "0s"\n`;

export const nowSeconds = () => Date.now() / 1000;

/** Returns `auth` with a token as an Express application signs it. */
export const hs256 = (claims, options) => ({ token: jsonwebtoken.sign(claims, SECRET, options) });

const KEY_TYPES = {
  RS256: ["rsa", { modulusLength: 2048 }],
  ES256: ["ec", { namedCurve: "P-256" }],
  ES384: ["ec", { namedCurve: "P-384" }],
  EdDSA: ["ed25519"],
};

export function createKey(alg, kid) {
  const { publicKey, privateKey } = generateKeyPairSync(...KEY_TYPES[alg]);
  return {
    privateKey,
    pem: publicKey.export({ type: "spki", format: "pem" }),
    jwk: { ...publicKey.export({ format: "jwk" }), kid, use: "sig" },
    sign: async (claims, header) => ({
      token: await new SignJWT({ iat: Math.floor(nowSeconds()), ...claims })
        .setProtectedHeader({ alg, kid, ...header })
        .sign(privateKey),
    }),
  };
}

/** Serves discovery and the key set `issuer.keys`. Counts the fetches, and fails while `issuer.isDown`. */
export async function startIssuer(defer, keys) {
  const issuer = { keys, fetches: 0, isDown: false };
  issuer.url = await serveJson(defer, ({ url }) => {
    if (issuer.isDown) return [503, {}];
    if (url === "/.well-known/openid-configuration") return [200, { issuer: issuer.url, jwks_uri: `${issuer.url}/keys` }];
    issuer.fetches++;
    return [200, { keys: issuer.keys }];
  });
  return issuer;
}
