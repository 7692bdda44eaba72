// The trader's commands work with each documented place for secrets, and its service reports errors.
import assert from "node:assert/strict";
import { eventually } from "../machine.mjs";
import { block } from "../manual.mjs";
import { API_KEY, TRADER_SETTINGS, installNode, installTrader, traderSettings } from "../services.mjs";

const ORDER = { symbol: "AAPL", side: "buy", type: "limit", quantity: 10, limitPrice: 90 };

export default async function (vm) {
  await installNode(vm);
  const trader = await installTrader(vm);
  await vm.run("systemctl start tidings tidings-trader");
  await checkCommands(vm, trader, "settings");

  await vm.run(`install -g tidings-trader -m 640 <(echo ${API_KEY}) /etc/trader.key`);
  await vm.write(TRADER_SETTINGS, traderSettings('api_key_file = "/etc/trader.key"'));
  await vm.run("systemctl restart tidings-trader");
  await checkCommands(vm, trader, "file");

  await vm.write(TRADER_SETTINGS, traderSettings('api_key = { env = "KEY" }', 'secret = { env = "SECRET" }'));
  await vm.write("/root/staging", `KEY=${API_KEY}\nSECRET=secret\n`);
  assert.match(await vm.run("tidings-deploy --trader --env-file staging"), /✓ healthy/);
  await checkCommands(vm, trader, "environment");

  // The block's comments are the unit's override.
  const encrypt = block("trader-credential");
  await vm.run(`install -m 600 /etc/trader.key /etc/credstore/tidings-trader.api_key; exec <<<secret; ${encrypt}`);
  await vm.editUnit("tidings-trader.service", encrypt.match(/(?<=^# ).*/gm).join("\n"));
  await vm.write(TRADER_SETTINGS, traderSettings('api_key_file = "api_key"', 'secret_file = "ann.secret"'));
  await vm.run("systemctl restart tidings-trader");
  await checkCommands(vm, trader, "credentials");

  await placeOrder(trader, { id: "crash", quantity: 1 });
  await vm.run("systemctl kill --signal KILL tidings-trader");
  await trader.waitUntilHealthy();
  assert.equal(await vm.property("tidings-trader", "NRestarts"), "1");
  await waitForState(trader, "/orders/crash", "working");
  await checkErrors(vm, trader);
}

function waitForState(trader, path, state) {
  return eventually(`${path} is ${state}`, async () => (await trader.call("GET", path)).state === state);
}

async function placeOrder(trader, fields) {
  await trader.waitUntilHealthy();
  await trader.call("POST", "/accounts/ann/orders", { ...ORDER, ...fields });
  await waitForState(trader, `/orders/${fields.id}`, "working");
}

async function expectRiskLimit(trader) {
  const { status, text } = await trader.request("POST", "/api/v1/accounts/ann/orders", ORDER);
  assert.deepEqual([status, JSON.parse(text).error?.code], [422, "limit"]);
}

async function checkCommands(vm, trader, id) {
  await placeOrder(trader, { id });
  assert.match(await vm.run("tidings-trader check"), /gateway: good/);
  await vm.append(TRADER_SETTINGS, "limits.order_shares = 5");
  await vm.run("systemctl reload tidings-trader");
  await expectRiskLimit(trader);
  await vm.run("tidings-trader reload; tidings-trader halt");
  await waitForState(trader, "/accounts/ann", "halted");
  await vm.run("tidings-trader flatten --account ann");
  await waitForState(trader, `/orders/${id}`, "canceled");
  await trader.call("POST", "/resume", {});
}

async function checkErrors(vm, trader) {
  await vm.append(TRADER_SETTINGS, "first_mistake = 1");
  await vm.runFailing("systemctl reload tidings-trader");
  await vm.waitFor("journalctl -t tidings-trader -p err | grep first_mistake");
  await expectRiskLimit(trader);

  await vm.write(TRADER_SETTINGS, `second_mistake = 1\n${traderSettings()}`);
  await vm.runFailing("systemctl restart tidings-trader");
  await vm.waitFor("journalctl -t tidings-trader -p err | grep second_mistake");
  assert.doesNotMatch(await vm.journal("-t tidings-trader -p err"), /accepting orders/);

  await vm.run("install -d -o tidings-trader /srv/trader");
  await vm.write(TRADER_SETTINGS, `data_dir = "/srv/trader"\n${traderSettings()}`);
  assert.match(await vm.runFailing("tidings-trader check"), /ReadWritePaths=/);
}
