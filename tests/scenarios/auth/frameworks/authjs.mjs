// Auth.js with its default session, an encrypted cookie. Sources, in the package @auth/core:
// - lib/actions/session.js: the response, and a new cookie for each request
// - lib/actions/signout.js: `events.signOut`
// - lib/init.js: cookie names depend on the scheme
import { ExpressAuth } from "@auth/express";
import Credentials from "@auth/express/providers/credentials";
import { manual, SECRET, serve } from "./serve.mjs";

const providers = [Credentials({ authorize: ({ name }) => ({ id: "7", name }) })];

serve((app) => app.use("/auth", ExpressAuth({ ...manual.options, providers, secret: SECRET })));
