// Follows the manual from the trader's first order to its service, with the simulated exchange as the broker.
import assert from "node:assert/strict";
import { block } from "../manual.mjs";
import { API_KEY, TRADER_SETTINGS, installNode } from "../services.mjs";

export default async function (vm) {
  await installNode(vm);
  const { key } = JSON.parse(await vm.run("systemctl start tidings; tidings key create trader --scope emit --json"));
  const settings = block("trader-settings").replace("tk_…", key);
  await vm.write("/root/trader.toml", settings);
  await vm.run(block("exchange"));
  await vm.waitFor("curl 127.0.0.1:8090");
  await vm.run(`${block("trader-serve")}echo $! >trader.pid`);
  await vm.waitFor("curl -f 127.0.0.1:8082/health");
  assert.match(await vm.run(block("order")), /filled/);
  await vm.run("kill $(<trader.pid)");

  const instructions = await vm.run(block("trader-debian"));
  assert.match(instructions, / {2}tidings-trader check\s+systemctl enable --now tidings-trader/);
  assert.equal(await vm.run(`stat --format '%U:%G %a' ${TRADER_SETTINGS}`), "root:tidings-trader 640");
  const serviceSettings = settings.replace(/^data_dir.*/m, `token_key = "${API_KEY}"`);
  await vm.append(TRADER_SETTINGS, serviceSettings + block("risk-limits"));
  assert.match(await vm.run("tidings-trader check; systemctl enable --now tidings-trader"), /gateway: good/);
  await vm.waitFor("curl -f 127.0.0.1:8082/health");
  await vm.run(block("flatten"));
  await manageAccounts(vm, serviceSettings.split("[accounts")[0]);

  await vm.run("dpkg --purge tidings-trader");
  assert.equal(await vm.run("find /etc /var/lib -name 'tidings-trader*'"), "");
  assert.equal(await vm.property("tidings", "ActiveState"), "active");
}

/** Runs the commands one by one, because several read their input. The account is at the exchange instead of Alpaca. */
async function manageAccounts(vm, settings) {
  await vm.write(TRADER_SETTINGS, `discord_hosts = ["127.0.0.1:8090"]\n${settings}`);
  await vm.run("systemctl restart tidings-trader; echo another >new-secret.txt");
  const commands = block("accounts").replaceAll("PK…", "ann").replace("--broker", "--url http://127.0.0.1:8090 $&");
  for (const command of commands.trim().split("\n")) {
    const input = command.includes("discord") ? "http://127.0.0.1:8090/api/webhooks/1/token" : "secret";
    await vm.run(`echo ${input} | ${command}`);
  }
  assert.doesNotMatch(await vm.run("tidings-trader account list"), /\bann\b/);
}
