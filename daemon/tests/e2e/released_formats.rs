//! Tests that data from earlier releases opens intact. `tests/released` has a data directory, a
//! backup and the expected contents for each store format.

use serde_json::{Value, json};
use tidings_harness::RecoveryToken;
use tidings_harness::raw_http::Response;
use tidings_harness::{NodeBuilder, RawHttpClient, RunningNode};
use tidings_test_support::files::{released_path, unpack};

/// Recovery window that the fixtures were written with, long enough that their history never
/// expires.
const RECOVERY_WINDOW: &str = "87600h";

/// Fixture directories, at least one per store format.
const STORE_FORMAT_DIRS: [&str; 13] = [
    "0.1.0",
    "0.1.0-format2",
    "0.1.0-d454573",
    "0.1.0-format4",
    "0.1.0-ee9443e",
    "0.1.0-a72c3f7",
    "0.1.0-0c7944e",
    "0.1.0-format6",
    "0.2.0",
    "0.2.0-3fb86e2",
    "0.3.0-81672d7",
    "0.4.0-85957f3",
    "0.5.0-ae2b572",
];

/// Loads the description of a fixture's contents.
fn read_expected_contents(format: &str) -> Value {
    let text = std::fs::read_to_string(released_path(format, "holds.json")).expect("file exists");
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
    unpack(&released_path(format, "store.tar.gz"), &node.data_dir());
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
        if let Some(loss) = expected.get("loss") {
            assert_loss_is_reported(&node, &text("room"), loss).await;
        }
        node.restart().await;
    }
}

/// Asserts that a read across a power failure has the surviving events, and reports the gap.
async fn assert_loss_is_reported(node: &RunningNode, room: &str, loss: &Value) {
    let after = loss["after"].as_str().expect("string value");
    let path = format!("/api/v1/rooms/{room}/history?after={after}");
    let page = node.api_get(&path).await;
    let events = page["events"].as_array().expect("JSON array");
    let numbers: Vec<_> = events.iter().map(|it| &it["args"][0]["i"]).collect();
    assert_eq!(json!(numbers), loss["sees"]);
    assert_eq!(page["complete"], false);
}

#[tokio::test]
async fn backups_from_past_releases_can_be_restored() {
    for format in STORE_FORMAT_DIRS {
        let backup = released_path(format, "node.backup");
        let node = NodeBuilder::new();
        let restore = ["restore", backup.to_str().expect("string value")];
        node.run_cli_expecting_success(&restore, "");
        assert_credentials_work(&node.start().await, &read_expected_contents(format)).await;
    }
}
