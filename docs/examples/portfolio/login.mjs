// Passport's password login, with sessions in MongoDB. The node reads the same sessions.
import { randomBytes, scrypt, timingSafeEqual } from "node:crypto";
import { promisify } from "node:util";
import MongoStore from "connect-mongo";
import express from "express";
import session from "express-session";
import { ObjectId } from "mongodb";
import { Passport } from "passport";
import { Strategy } from "passport-local";

const SESSION_LIFETIME_MS = 24 * 60 * 60 * 1000;
const SCRYPT_COST = { N: 2 ** 14, r: 8, p: 5 };
const DUPLICATE_KEY = 11000;
const NOT_BANNED = { banned: { $ne: true } };

/** @param {string} password @param {string} salt @returns {Promise<Buffer>} */
const hashPassword = (password, salt) => promisify(scrypt)(password, salt, 32, SCRYPT_COST);

/**
 * Returns the login routes. Routes after them require a login, and have `request.user`.
 * @param {import("mongodb").MongoClient} mongo
 * @param {string} secret Signs the session cookie.
 * @param {(userId: string) => Promise<void>} prepareUser Runs ahead of each login.
 * @returns {Promise<express.Router>}
 */
export async function createLogin(mongo, secret, prepareUser) {
  const users = mongo.db().collection("users");
  await users.createIndex({ username: 1 }, { unique: true });
  const passport = createPassport(users, prepareUser);
  const logIn = [passport.authenticate("local"), (_, response) => response.sendStatus(204)];

  const router = express.Router();
  router.use(session({
    secret,
    store: MongoStore.create({ client: mongo }),
    resave: false,
    saveUninitialized: false,
    cookie: { maxAge: SESSION_LIFETIME_MS, sameSite: "strict", secure: "auto" },
  }));
  router.use(passport.session());
  router.post("/signup", validateCredentials, signUp(users), logIn);
  router.post("/login", validateCredentials, logIn);
  router.use((request, response, next) => (request.user ? next() : response.sendStatus(401)));

  router.get("/me", ({ user, sessionID }, response) => {
    response.set("Cache-Control", "no-store").json({ username: user.username, auth: { sessionID, userId: user.id } });
  });
  // The node notices that the session is gone, and disconnects all its tabs.
  router.post("/logout", (request, response, next) => {
    request.session.destroy((error) => (error ? next(error) : response.clearCookie("connect.sid").sendStatus(204)));
  });
  return router;
}

/** @param {import("mongodb").Collection} users @param {(userId: string) => Promise<void>} prepareUser */
function createPassport(users, prepareUser) {
  const verify = async (username, password) => {
    const user = await users.findOne({ username, ...NOT_BANNED });
    const hash = await hashPassword(password, user?.salt ?? "");
    if (!user || !timingSafeEqual(hash, Buffer.from(user.hash, "hex"))) return false;
    const id = user._id.toHexString();
    await prepareUser(id);
    return { id, username };
  };
  const passport = new Passport();
  passport.use(new Strategy((name, password, done) => verify(name, password).then((user) => done(null, user), done)));
  // This id is the user for the node too: see `session.user_field` in tidings.toml.
  passport.serializeUser(({ id }, done) => done(null, id));
  passport.deserializeUser((id, done) => {
    const found = users.findOne({ _id: new ObjectId(id), ...NOT_BANNED });
    found.then((user) => done(null, user && { id, username: user.username }), done);
  });
  return passport;
}

/** @param {import("mongodb").Collection} users @returns {express.Handler} */
function signUp(users) {
  return async ({ body: { username, password } }, response, next) => {
    const salt = randomBytes(16).toString("hex");
    const hash = (await hashPassword(password, salt)).toString("hex");
    try {
      await users.insertOne({ username, salt, hash });
    } catch (error) {
      if (error.code === DUPLICATE_KEY) return response.status(409).send("That name is taken.");
      throw error;
    }
    next();
  };
}

/** @type {express.Handler} */
function validateCredentials({ body: { username, password } = {} }, response, next) {
  const isName = typeof username === "string" && /^\w{1,32}$/.test(username);
  if (isName && typeof password === "string" && password.length >= 8) return next();
  response.status(400).send("A name has 1 to 32 letters or digits, and a password at least 8 characters.");
}
