//! Tests the mock exchange against third-party broker client libraries.

use tidings_tests::{ClientScript, cases, trader::MockExchange};

/// Runs a Python client script against a fresh mock exchange.
async fn run_client_script(script: &str) {
    let exchange = MockExchange::start(&["--rate", "1000"]).await;
    let script = ClientScript::python(script);
    script.env("EXCHANGE_URL", &exchange.url()).run().await;
}

cases! {
    alpaca_client_trades_on_mock_exchange: run_client_script("trading/alpaca_client.py"),
    schwab_clients_trade_on_mock_exchange: run_client_script("trading/schwab_clients.py"),
    ibkr_client_trades_on_mock_exchange: run_client_script("trading/ibkr_client.py"),
}
