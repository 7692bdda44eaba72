// Installs the node and the trader in a machine, and calls them from the host.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createClient, outcomeOf, subscribe } from "../../clients/lib/clients.mjs";
import { EXCHANGE_PORT, TIMEOUT_MS, eventually } from "./machine.mjs";

export const API_KEY = "a-key-for-the-node-and-the-trader-in-tests";
export const NODE_SETTINGS = "/etc/tidings/tidings.toml";
export const TRADER_SETTINGS = "/etc/tidings-trader.toml";
export const NODE_PACKAGE = "./target/packages/tidings_*.deb";
export const TRADER_PACKAGE = "./target/packages/tidings-trader_*.deb";

/** Settings that let all clients come from one address, and return however slow the machine is. */
export const CLIENT_SETTINGS = `limits.connections_per_minute_per_ip = 0
recovery.window = "1h"
`;

/** Makes root's home look like a checkout whose programs are built, and answers apt's question. */
export async function prepareCheckout(vm) {
  await vm.run(`ln -s /mnt/* .; ln -s /bin/true /usr/local/bin/cargo
    echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes`);
}

/** Installs the node without starting it. Its API key is a systemd credential. */
export async function installNode(vm, settings = CLIENT_SETTINGS, file = NODE_PACKAGE) {
  await vm.run(`dpkg --install ${file}; install -d -m 700 /etc/credstore
    echo ${API_KEY} >/etc/credstore/tidings.auth.api_key`);
  await vm.write(NODE_SETTINGS, settings);
  return new NodeApi(vm);
}

/** Installs the trader without starting it. The exchange runs on the host, where it outlives a power cut. */
export async function installTrader(vm, settings = traderSettings()) {
  const options = ["exchange", "--listen", vm.address(EXCHANGE_PORT), "--rate", "0", "--cash", "100000000"];
  const exchange = spawn(`${vm.packages}/target/release/tidings-trader`, options, { stdio: "ignore" });
  vm.defer(() => exchange.kill("SIGKILL"));
  await vm.run(`dpkg --install ${TRADER_PACKAGE}`);
  await vm.write(TRADER_SETTINGS, settings);
  await vm.waitFor(`curl -f -X PUT 127.0.0.1:${EXCHANGE_PORT}/exchange/prices/AAPL --data '{"price": 100}'`);
  return new Api(vm, 8082);
}

/** Returns settings that end within the account `ann`. The arguments are the lines for two secrets. */
export function traderSettings(apiKey = `api_key = "${API_KEY}"`, secret = 'secret = "secret"') {
  return `${apiKey}
gateway.api_key = "${API_KEY}"
[accounts.ann]
broker = "alpaca"
url = "http://127.0.0.1:${EXCHANGE_PORT}"
requests_per_minute = 6000
key = "ann"
${secret}
`;
}

/** HTTP client for one port of a machine. */
export class Api {
  constructor(vm, port) {
    this.vm = vm;
    this.url = `http://${vm.address(port)}`;
  }

  async request(method, path, body, headers = {}) {
    const response = await fetch(this.url + path, {
      method,
      headers: { authorization: `Bearer ${API_KEY}`, "content-type": "application/json", ...headers },
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    return { status: response.status, text: await response.text() };
  }

  /** Returns the JSON response of a route below `/api/v1`, which must succeed. */
  async call(method, path, body) {
    const { status, text } = await this.request(method, `/api/v1${path}`, body);
    assert.ok(status < 300, `${method} ${path}: ${status} ${text}`);
    return text && JSON.parse(text);
  }

  async waitUntilHealthy() {
    const probe = () => this.request("GET", "/health").catch(() => ({}));
    await eventually(`${this.url} is healthy`, async () => (await probe()).status === 200);
  }
}

export class NodeApi extends Api {
  constructor(vm) {
    super(vm, 8081);
  }

  /** Creates a session, and returns a client's `auth` for it. */
  async logIn(userId, claims) {
    return { userId, sessionID: (await this.call("POST", "/sessions", { userId, claims })).sessionID };
  }

  /** Emits the event `note`, which clients collect in `notes`. */
  emit(room, data) {
    return this.call("POST", "/emit", { room, event: "note", data });
  }

  /** Connects a client, and subscribes it to its user's trades. */
  async connect(auth, port = 8080) {
    const target = { url: `http://${this.vm.address(port)}`, defer: (cleanup) => this.vm.defer(cleanup) };
    const socket = createClient(target, auth, { timeout: TIMEOUT_MS });
    assert.equal(await outcomeOf(socket), "connected");
    assert.ok(Array.isArray(await subscribe(socket, "trades")), "the subscription failed");
    return socket;
  }
}

export async function expectNotes(socket, notes) {
  await eventually(`a client has received ${notes}`, () => socket.notes.length >= notes.length);
  assert.deepEqual(socket.notes, notes);
}

/** Connects a client again after it has lost its connection, and returns whether it recovered. */
export async function reconnect(socket) {
  await eventually("a client has lost its connection", () => socket.disconnected);
  assert.ok(socket.active, "the node told the client not to reconnect");
  assert.equal(await outcomeOf(socket.connect()), "connected");
  return socket.recovered;
}
