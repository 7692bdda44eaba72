// Better Auth with a database in memory. Sources, in the package better-auth:
// - dist/api/routes/session.mjs: `disableRefresh`, and one renewal per `updateAge`
// - dist/api/rate-limiter/index.mjs: `decideConsume` and `customRules`
import { memoryAdapter } from "better-auth/adapters/memory";
import { betterAuth } from "better-auth/minimal";
import { toNodeHandler } from "better-auth/node";
import { manual, SECRET, serve } from "./serve.mjs";

const auth = betterAuth({
  ...manual.options,
  baseURL: process.env.ORIGIN,
  secret: SECRET,
  database: memoryAdapter({ user: [], session: [], account: [], verification: [] }),
  emailAndPassword: { enabled: true },
});

serve((app) => app.all("/api/auth/*path", toNodeHandler(auth)));
