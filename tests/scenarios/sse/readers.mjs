// Runs the examples of docs/sse.md unchanged. Each gets its application's module from here.
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";
import { openBrowser } from "../../browser/chromium.mjs";
import { openInFirefox } from "../../browser/firefox.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { createTempDir, spawnChild } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";

/** Short, so that every reader must replace its token and keep its position. */
const TOKEN_LIFETIME_S = 8;
const JAVASCRIPT = { "content-type": "text/javascript" };

const renderJavaScriptApp = ({ nodeUrl, url }) => `
export const NODE = "${nodeUrl}";
export const getToken = async () => (await fetch("${url}/token")).text();
const calls = [];
export const reload = () => calls.push(["reload"]);
export const show = (...args) => calls.push(args);
// Sends all calls each time, because a browser may repeat a request.
const report = () => fetch("${url}/calls", { method: "PUT", body: JSON.stringify(calls) })
  .catch(() => {}).then(() => setTimeout(report, 250));
report();
`;

const renderPythonApp = ({ nodeUrl, url }) => `
import json, urllib.request
NODE = "${nodeUrl}"
def get_token(): return urllib.request.urlopen("${url}/token").read().decode()
def reload(): show("reload")
def show(*args): print(json.dumps(args), flush=True)
`;

/** Returns a browser example together with the packages that it imports. */
function bundleExample(name) {
  const stdin = { contents: docExample("sse.md", name), resolveDir: fileURLToPath(new URL(".", import.meta.url)) };
  return buildSync({ stdin, bundle: true, format: "esm", external: ["./app.js"], write: false }).outputFiles[0].text;
}

export class Reader {
  /** The arguments of each call of `show`, and `["reload"]` for each call of `reload`. */
  calls = [];
  tokenCount = 0;

  /** Without `token`, the reader gets tokens that expire soon. */
  constructor(defer, name, token) {
    Object.assign(this, { defer, name, token });
  }

  /** Starts the application's server, whose `url` is the page's origin. */
  async listen() {
    this.url = await serveJson(this.defer, ({ url }, body) => this.#respond(url, body));
    return this;
  }

  start(nodeUrl) {
    this.nodeUrl = nodeUrl;
    return LAUNCHERS[this.name](this);
  }

  #respond(path, body) {
    switch (path) {
      case "/":
        return [200, '<!doctype html><script type="module" src="main.js"></script>', { "content-type": "text/html" }];
      case "/main.js":
        return [200, bundleExample(this.name === "fetch-in-chromium" ? "sse-fetch" : "sse-browser"), JAVASCRIPT];
      case "/app.js":
        return [200, renderJavaScriptApp(this), JAVASCRIPT];
      case "/token":
        this.tokenCount += 1;
        if (this.token) return [200, this.token];
        // The second token has expired. Its 401 closes an `EventSource` for good.
        return [200, hs256({ sub: this.name }, { expiresIn: this.tokenCount === 2 ? -1 : TOKEN_LIFETIME_S }).token];
      case "/calls":
        this.calls = JSON.parse(body);
        return [200, {}];
      default:
        return [404, {}];
    }
  }
}

async function openInChromium({ defer, url }) {
  const { context, closeBrowser } = await openBrowser();
  defer(closeBrowser);
  await (await context.newPage()).goto(url);
}

export const LAUNCHERS = {
  chromium: openInChromium,
  "fetch-in-chromium": openInChromium,

  firefox({ defer, url }) {
    const child = openInFirefox(url);
    defer(() => child.kill("SIGKILL") && once(child, "exit"));
  },

  eventsource: runInNode,
  "fetch-in-node": runInNode,

  httpx(reader) {
    const files = { "main.py": docExample("sse.md", "sse-python"), "app.py": renderPythonApp(reader) };
    const { stdout } = runProgram(findTool("venv/bin/python"), "main.py", files);
    createInterface(stdout).on("line", (line) => reader.calls.push(JSON.parse(line)));
  },
};

/** Runs a browser example in Node.js, with `eventsource` or `fetch-event-source`. */
function runInNode(reader) {
  const main = reader.name === "eventsource"
    ? `import { EventSource } from "${import.meta.resolve("eventsource")}";\n${bundleExample("sse-browser")}`
    : `const window = globalThis, document = new EventTarget();\n${bundleExample("sse-fetch")}`;
  const files = { "package.json": '{ "type": "module" }', "main.js": main, "app.js": renderJavaScriptApp(reader) };
  const child = runProgram(process.execPath, "main.js", files);
  reader.defer(() => child.kill());
}

function runProgram(interpreter, main, files) {
  const cwd = createTempDir("reader-");
  for (const [name, content] of Object.entries(files)) writeFileSync(join(cwd, name), content);
  return spawnChild(interpreter, [main], { cwd, env: { PATH: process.env.PATH }, stdio: ["ignore", "pipe", "inherit"] });
}
