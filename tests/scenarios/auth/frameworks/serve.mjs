// What the Express applications share.
import { mock } from "node:test";
import express from "express";
import { folder } from "../../../clients/link/installed.mjs";

export const SECRET = "kY3v8Qw1-the-secret-of-a-test-application-Zp6Lr0Xn";

// A data URL cannot import a package by name.
const code = process.env.MANUAL_CODE?.replace("@tidings/emitter/api", `file://${folder}/node_modules/@tidings/emitter/api.mjs`);

/** The exports of the manual's code for this application. */
export const manual = await import(`data:text/javascript,${encodeURIComponent(code)}`);

/** Serves the routes that `addRoutes(app)` adds, and those with which the test controls the application. Prints the URL. */
export function serve(addRoutes) {
  mock.timers.enable({ apis: ["Date"], now: Date.now() });
  const app = express().set("trust proxy", "loopback");
  app.post("/test/clock", express.json(), (request, response) => {
    mock.timers.tick(request.body.seconds * 1000);
    response.end();
  });
  app.post("/test/environment", express.json(), (request, response) => {
    Object.assign(process.env, request.body);
    response.end();
  });
  addRoutes(app);
  const server = app.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));
  // On a busy machine, closing an idle connection could race with its next request.
  server.keepAliveTimeout = 0;
}
