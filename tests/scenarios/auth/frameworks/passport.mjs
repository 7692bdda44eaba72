// Passport with a rolling session of a day; by default, a session has no lifetime to renew. Sources:
// - express-session/index.js: `shouldTouch` and `shouldSetCookie`
// - passport/lib/sessionmanager.js: `logOut` replaces the stored session
import express from "express";
import session from "express-session";
import passport from "passport";
import { Strategy } from "passport-local";
import { manual, SECRET, serve } from "./serve.mjs";

passport.use(new Strategy((_name, _password, done) => done(null, { id: 7 })));
passport.serializeUser(({ id }, done) => done(null, id));
passport.deserializeUser((id, done) => done(null, { id }));

serve((app) => {
  app.use(session({ secret: SECRET, resave: false, saveUninitialized: false, rolling: true, cookie: { maxAge: 86_400_000 } }));
  app.use(passport.session());
  app.get("/api/me", manual.currentUser);
  app.post("/login", express.json(), passport.authenticate("local"), (_request, response) => response.end());
  app.post("/logout", (request, response, next) => request.logout((error) => (error ? next(error) : response.end())));
});
