//! Tests that data from earlier releases opens intact. `tests/released` has a data directory, a
//! backup and the expected contents for each store format.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tidings_tests::RecoveryToken;
use tidings_tests::raw_http::Response;
use tidings_tests::trader::RunningTrader;
use tidings_tests::{NodeBuilder, RawHttpClient, RunningNode, port};

/// Recovery window that the fixtures were written with, long enough that their history never
/// expires.
const RECOVERY_WINDOW: &str = "87600h";

/// Fixture directories, one per store format.
const STORE_FORMAT_DIRS: [&str; 5] = [
    "0.1.0",
    "0.1.0-format2",
    "0.1.0-d454573",
    "0.1.0-format4",
    "0.1.0-ee9443e",
];

/// The fixture directories that also have a data directory of the trader.
const TRADER_DIRS: [&str; 3] = ["0.1.0-format2", "0.1.0-d454573", "0.1.0-ee9443e"];

fn fixture_path(format: &str, file: &str) -> PathBuf {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/released");
    PathBuf::from(dir).join(format).join(file)
}

/// Loads the description of a fixture's contents.
fn read_expected_contents(format: &str) -> Value {
    let text = std::fs::read_to_string(fixture_path(format, "holds.json")).expect("file exists");
    serde_json::from_str(&text).expect("valid JSON")
}

async fn post_json(address: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Response {
    let json = ("Content-Type", "application/json");
    let headers = [&[json], headers].concat();
    RawHttpClient::request_on_new_connection(
        address,
        "POST",
        path,
        &headers,
        body.to_string().as_bytes(),
    )
    .await
}

/// Asserts that the fixture's user, admin, API key and sessions all still work.
async fn assert_credentials_work(node: &RunningNode, expected: &Value) {
    let login = |who: &Value| json!({"username": who["name"], "password": who["password"]});
    let user = post_json(
        node.public_address(),
        "/auth/login",
        &[],
        &login(&expected["user"]),
    )
    .await;
    assert_eq!(user.status, 200);
    let origin = node.private_url();
    let from = [("Origin", origin.as_str())];
    let admin = post_json(
        node.private_address(),
        "/admin/login",
        &from,
        &login(&expected["admin"]),
    )
    .await;
    assert_eq!(admin.status, 200);
    let key = format!(
        "Bearer {}",
        expected["key"]["secret"].as_str().expect("a key")
    );
    let key = [("Authorization", key.as_str())];
    let event = json!({"room": "nobody", "event": "e"});
    let emit = post_json(node.private_address(), "/api/v1/emit", &key, &event).await;
    assert_eq!(emit.status, 202);
    for session in expected["sessions"].as_array().expect("JSON array") {
        let client = node.client_builder().auth(session.clone()).connect().await;
        client
            .expect("connect with stored session")
            .disconnect()
            .await;
        let id = session["sessionID"].as_str().expect("string value");
        let found = node.api_get(&format!("/api/v1/sessions/{id}")).await;
        assert_eq!(&found, session);
    }
}

#[tokio::test]
async fn data_dirs_from_past_releases_open_intact() {
    for format in STORE_FORMAT_DIRS {
        assert_data_dir_opens(format).await;
    }
}

async fn assert_data_dir_opens(format: &str) {
    let expected = read_expected_contents(format);
    let node = NodeBuilder::new().with_setting("recovery.window", RECOVERY_WINDOW);
    std::fs::create_dir_all(node.data_dir()).expect("create dir");
    let mut tar = Command::new("tar");
    tar.arg("-xzf")
        .arg(fixture_path(format, "store.tar.gz"))
        .arg("-C")
        .arg(node.data_dir());
    assert!(tar.status().expect("tar runs").success());
    let mut node = node.start().await;
    // The second pass opens the store after its upgrade to the current format.
    for _ in 0..2 {
        assert_credentials_work(&node, &expected).await;
        let expected_recovery = &expected["recovery"];
        let text = |name: &str| {
            expected_recovery[name]
                .as_str()
                .expect("string value")
                .to_owned()
        };
        let recovery = RecoveryToken {
            recovery_id: text("pid"),
            last_event_offset: Some(text("offset")),
        };
        let alice = expected["sessions"][0].clone();
        let client = node
            .client_builder()
            .auth(alice)
            .with_recovery_token(&recovery);
        let mut client = client.connect().await.expect("connect with stored session");
        assert!(client.is_recovered());
        for number in expected_recovery["sees"].as_array().expect("JSON array") {
            let event = client.next_event().await;
            assert_eq!(event.args[0]["i"], *number, "{event:?}");
        }
        client.drop_connection();
        node.restart().await;
    }
}

#[tokio::test]
async fn backups_from_past_releases_can_be_restored() {
    for format in STORE_FORMAT_DIRS {
        let backup = fixture_path(format, "node.backup");
        let node = NodeBuilder::new();
        let restore = ["restore", backup.to_str().expect("string value")];
        node.run_cli_expecting_success(&restore, "");
        assert_credentials_work(&node.start().await, &read_expected_contents(format)).await;
    }
}

/// Checks that the trader opens data directories of earlier releases with their orders and trades
/// intact. The broker is unreachable, so every result comes from the data directory.
#[tokio::test]
async fn trader_data_dirs_from_past_releases_open_intact() {
    let node = NodeBuilder::new().start().await;
    for format in TRADER_DIRS {
        let url = format!("http://{}", port::free_loopback_address());
        let account = format!("broker = 'alpaca'\nurl = '{url}'\nkey = 'k'\nsecret = 's'");
        let mut trader = RunningTrader::start_with_account_settings(
            port::free_loopback_address(),
            &node,
            &account,
        )
        .await;
        trader.kill();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(fixture_path(format, "trader.tar.gz"));
        assert!(
            tar.arg("-C")
                .arg(trader.data_dir())
                .status()
                .expect("tar runs")
                .success()
        );
        let text = std::fs::read_to_string(fixture_path(format, "trader-orders.json"));
        let expected: Vec<Value> = serde_json::from_str(&text.expect("file exists")).expect("JSON");
        let filled: f64 = expected.iter().filter_map(|it| it["filled"].as_f64()).sum();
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
            assert!(
                filled > 0.0 && (traded - filled).abs() < 1e-9,
                "{statement}"
            );
            trader.kill();
        }
    }
}
