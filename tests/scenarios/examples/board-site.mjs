// The processes of docs/examples/board, each of which a test can kill, behind the Caddy of docs/server-rendered.md.
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { untilListening } from "../../clients/lib/addresses.mjs";
import { until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, atExit, createTempDir, Node, spawnChild } from "../../clients/lib/node.mjs";
import { configureCaddy, run } from "../../clients/lib/proxies.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { installExamples, TIMEOUT_MS } from "./support.mjs";

const WEB_PORT = 17390;
const PROXY_PORT = 17391;
const CERTIFICATE = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout site.key -out site.pem -subj /CN=board";
const POSTGRES = `
import json, signal
from services import find_postgres, run_postgres
from start import stop
signal.signal(signal.SIGTERM, stop)
with run_postgres() as env:
    print(json.dumps({**env, "PSQL": str(find_postgres() / "psql")}), flush=True)
    signal.pause()
`;

export const fromRoot = (path) => fileURLToPath(new URL(`../../../${path}`, import.meta.url));
export const BOARD = installBoard();
const PYTHON = findTool("venv/bin/python");
// tests/run installs PostgreSQL there only if the system has none.
const PATH = [process.env.PATH, fromRoot(".tools/postgres/bin")].join(":");

/** Copies the example, and provides its dependencies from this checkout instead of a registry. */
function installBoard() {
  const board = join(installExamples(), "board");
  const read = (...path) => readFileSync(join(...path), "utf8");
  mkdirSync(join(board, "node_modules"));
  for (const [name, version] of Object.entries(JSON.parse(read(board, "package.json")).dependencies)) {
    const installed = fromRoot(`tests/node_modules/${name}`);
    assert.equal(JSON.parse(read(installed, "package.json")).version, version, `the board pins the tested ${name}`);
    symlinkSync(installed, join(board, "node_modules", name));
  }
  for (const pin of read(board, "requirements.txt").replaceAll("[binary]", "").trim().split("\n")) {
    assert.ok(read(fromRoot("tests/requirements.txt")).includes(`\n${pin}\n`), `the tests use ${pin}`);
  }
  assert.ok(!existsSync(join(board, ".venv")));
  symlinkSync(findTool("venv"), join(board, ".venv"));
  writeFileSync(join(board, ".installed"), "");
  return board;
}

/** Starts a program in the example's directory, and collects what it prints in `output`. */
export function start(program, args, env) {
  const child = spawnChild(program, args, { cwd: BOARD, env: { PATH, ...env }, killSignal: "SIGTERM" });
  child.output = "";
  child.ended = once(child, "close");
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (child.output += chunk));
  return child;
}

/** Returns the first match of `pattern` in a program's output. */
export function untilPrinted(child, pattern) {
  const probe = () => child.output.match(pattern) ?? assert.equal(child.exitCode, null, child.output);
  return until(() => `${pattern} in:\n${child.output}`, probe, TIMEOUT_MS);
}

/** Starts PostgreSQL as the example does. Returns the environment for its clients, with the path of psql in `PSQL`. */
export async function startPostgres() {
  const child = start(PYTHON, ["-c", POSTGRES]);
  const env = JSON.parse((await untilPrinted(child, /^\{.*\}$/m))[0]);
  // tests/run kills whatever outlives the script, which would leave the data behind.
  atExit(() => {
    child.kill();
    spawnSync("sh", ["-c", 'while [ -d "$0" ]; do sleep 0.05; done', env.PGHOST], { timeout: TIMEOUT_MS });
  });
  return env;
}

export class Site {
  /** The processes `web`, `relay` and `caddy`, while they run. */
  processes = {};

  async start() {
    this.node = new Node(atExit, readFileSync(join(BOARD, "tidings.toml"), "utf8"), { hasFixedPorts: true });
    const { host } = this.node;
    this.url = `https://${host}:${PROXY_PORT}`;
    this.webAddress = `${host}:${WEB_PORT}`;
    this.node.env.TIDINGS_AUTH__FORWARD__URL = `http://${this.webAddress}/api/me`;
    const database = await startPostgres();
    this.env = { ...database, BOARD_SECRET_KEY: "a secret", BOARD_HOST: host, TIDINGS_URL: this.node.privateUrl, TIDINGS_API_KEY: API_KEY };
    await this.manage("migrate");
    await this.manage("seed");

    const home = createTempDir("caddy-");
    execFileSync("openssl", CERTIFICATE.split(" "), { cwd: home, stdio: "ignore" });
    this.certificate = join(home, "site.pem");
    const caddyfile = docExample("server-rendered.md", "board-caddy")
      .replace("app.example.com {", `:${PROXY_PORT} {\nbind ${host}\ntls site.pem site.key`)
      .replace("127.0.0.1:8080", this.node.addresses.public)
      .replace("127.0.0.1:8000", this.webAddress);
    this.runCaddy = () => run(atExit, home, ...configureCaddy(home, caddyfile));
    await this.startStopped();
    return this;
  }

  /** Starts whichever of the node, the relay, the web process and Caddy is not running. */
  async startStopped() {
    if (!this.node.child || this.node.child.killed) await (await this.node.start()).waitUntilReady();
    this.startRelay();
    await Promise.all([this.startWeb(), this.startCaddy()]);
  }

  async startCaddy() {
    this.processes.caddy ??= this.runCaddy();
    await untilListening(this.node.host, PROXY_PORT);
  }

  startRelay() {
    return (this.processes.relay ??= start(PYTHON, ["manage.py", "relay"], this.env));
  }

  async startWeb() {
    this.processes.web ??= start(PYTHON, ["manage.py", "runserver", "--noreload", "--insecure", this.webAddress], this.env);
    await untilListening(this.node.host, WEB_PORT);
  }

  /** @param {"web" | "relay" | "caddy"} name */
  async kill(name) {
    const child = this.processes[name];
    delete this.processes[name];
    child.kill("SIGKILL");
    await (child.ended ?? once(child, "close"));
  }

  async manage(...args) {
    const child = start(PYTHON, ["manage.py", ...args], this.env);
    assert.deepEqual(await child.ended, [0, null], child.output);
  }

  /** Returns the rows of a query with one column. */
  sql(query) {
    const output = execFileSync(this.env.PSQL, ["-XAtq", "-c", query], { env: this.env, encoding: "utf8" });
    return output.split("\n").slice(0, -1);
  }

  /** Runs `statements` in a transaction, and returns the function that commits it. */
  async begin(defer, statements) {
    const psql = start(this.env.PSQL, ["-XAtq", "-v", "ON_ERROR_STOP=1"], this.env);
    defer(() => psql.kill());
    psql.stdin.write(`BEGIN; ${statements}; SELECT 'begun';\n`);
    await untilPrinted(psql, /begun/);
    return async () => {
      psql.stdin.end("COMMIT;\n");
      assert.deepEqual(await psql.ended, [0, null], psql.output);
    };
  }

  /** Waits until a statement that starts with `prefix` waits for a lock, and returns its server process. */
  untilBlocked(prefix) {
    const query = `SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '${prefix}%'`;
    return until(`${prefix} is blocked`, () => this.sql(query)[0], TIMEOUT_MS, 50);
  }

  untilOutboxIsEmpty() {
    const what = () => `the outbox is empty; the relay printed:\n${this.processes.relay?.output}`;
    return until(what, () => this.sql("SELECT id FROM board_outbox").length === 0, TIMEOUT_MS, 50);
  }
}
