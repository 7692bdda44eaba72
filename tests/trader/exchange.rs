//! Tests the mock exchange and the trader against third-party broker client libraries.

use std::time::Duration;

use tidings_tests::{
    ClientScript, cases,
    trader::{MockExchange, trader_binary_path},
};

/// Runs a Python client script against a fresh mock exchange.
async fn run_client_script(script: &str) {
    let exchange = MockExchange::start(&["--rate", "1000"]).await;
    let script = ClientScript::python(script);
    script.env("EXCHANGE_URL", &exchange.url()).run().await;
}

/// Runs a Python script that starts its own exchange and trader.
async fn run_trader_script(script: &str) {
    let script = ClientScript::python(script).run_timeout(Duration::from_secs(240));
    script
        .env("TRADER_BINARY", &trader_binary_path().to_string_lossy())
        .run()
        .await;
}

cases! {
    requests_match_those_of_alpaca_py: run_trader_script("scenarios/trader/alpaca_requests.test.py"),
    requests_match_those_of_schwab_py: run_trader_script("scenarios/trader/schwab_requests.test.py"),
    requests_match_those_of_ibind: run_trader_script("scenarios/trader/ibkr_requests.test.py"),
    flatten_restores_a_held_stop: run_trader_script("scenarios/trader/alpaca_flatten.test.py"),
    flatten_keeps_stops_if_restricted: run_trader_script("scenarios/trader/restricted_flatten.test.py"),
    stop_moves_despite_an_error: run_trader_script("scenarios/trader/alpaca_changes.test.py"),
    accounts_are_separate: run_trader_script("scenarios/trader/separate_accounts.test.py"),
    accounts_stay_with_their_users: run_trader_script("scenarios/trader/account_owners.test.py"),
    discord_gets_each_message_once: run_trader_script("scenarios/trader/discord_delivery.test.py"),
    restore_keeps_trade_ids: run_trader_script("scenarios/trader/restore.test.py"),
    trades_list_unreadable_fills: run_trader_script("scenarios/trader/unreadable_fills.test.py"),
    login_takes_rate_limit_permits: run_trader_script("scenarios/trader/login_rate_limit.test.py"),
    alpaca_client_trades_on_mock_exchange: run_client_script("trading/alpaca_client.py"),
    schwab_clients_trade_on_mock_exchange: run_client_script("trading/schwab_clients.py"),
    ibkr_client_trades_on_mock_exchange: run_client_script("trading/ibkr_client.py"),
}

#[tokio::test]
#[ignore = "long: tests/run --long runs it"]
async fn login_problems_reach_discord_once() {
    run_trader_script("scenarios/trader/login_problems.test.py").await;
}
