// A stand-in for your application's login. It trusts any name, so never deploy it.
import express from "express";
import jwt from "jsonwebtoken";

/**
 * Returns middleware that sets `response.locals.user`, and issues tokens for the nodes.
 * @param {string} secret
 * @returns {express.Router}
 */
export function demoLogin(secret) {
  const router = express.Router();
  router.use((request, response, next) => {
    response.locals.user = request.get("x-user") ?? "";
    if (/^\w{1,32}$/.test(response.locals.user)) return next();
    response.status(401).send("A user name has 1 to 32 letters or digits.");
  });
  router.post("/token", (_, response) => {
    response.send(jwt.sign({ sub: response.locals.user }, secret, { expiresIn: "10m" }));
  });
  return router;
}
