//! Tests that the trader's data from earlier releases opens intact.

use serde_json::Value;
use tidings_harness::{NodeBuilder, port, trader::RunningTrader};
use tidings_test_support::files::{released_path, unpack};

/// The directories in `tests/released` that have a data directory of the trader, each with the
/// quantity that its orders filled.
const TRADER_DIRS: [(&str, f64); 9] = [
    ("0.1.0-format2", 3.0),
    ("0.1.0-d454573", 3.0),
    ("0.1.0-ee9443e", 3.0),
    ("0.1.0-a72c3f7", 3.0),
    ("0.1.0-0c7944e", 0.0),
    ("0.2.0-3fb86e2", 3.0),
    ("0.3.0-81672d7", 3.0),
    ("0.4.0-85957f3", 3.0),
    ("0.5.0-ae2b572", 3.0),
];

/// Checks that the trader opens data directories of earlier releases with their orders and trades
/// intact. The broker is unreachable, so every result comes from the data directory.
#[tokio::test]
async fn trader_data_dirs_from_past_releases_open_intact() {
    let node = NodeBuilder::new().start().await;
    for (format, filled) in TRADER_DIRS {
        let url = format!("http://{}", port::free_loopback_address());
        let account = format!("broker = 'alpaca'\nurl = '{url}'\nkey = 'k'\nsecret = 's'");
        let mut trader = RunningTrader::start_with_account_settings(
            port::free_loopback_address(),
            &node,
            &account,
        )
        .await;
        trader.kill();
        unpack(&released_path(format, "trader.tar.gz"), &trader.data_dir());
        let text = std::fs::read_to_string(released_path(format, "trader-orders.json"));
        let expected: Vec<Value> = serde_json::from_str(&text.expect("file exists")).expect("JSON");
        for _ in 0..2 {
            trader.restart_with_wrapper_command(&[]).await;
            let orders = trader.api_get("accounts/ann/orders").await;
            assert_eq!(orders.as_array().map(Vec::len), Some(expected.len()));
            for order in &expected {
                let id = order["id"].as_str().expect("an id");
                let actual = trader.api_get(&format!("orders/{id}")).await;
                for (field, value) in order.as_object().expect("an order") {
                    assert_eq!(&actual[field], value, "{field} of {id} in {format}");
                }
            }
            let statement = trader.api_get("accounts/ann/trades").await;
            let trades = statement["trades"].as_array().expect("JSON array").iter();
            let traded: f64 = trades.filter_map(|it| it["quantity"].as_f64()).sum();
            assert!((traded - filled).abs() < 1e-9, "{format}: {statement}");
            trader.kill();
        }
    }
}
