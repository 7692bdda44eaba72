//! Tests of the systemd unit: watchdog, reload, credentials, socket activation, and stop.

use std::time::Duration;

use serde_json::Value;
use tidings_tests::sio::{DisconnectKind, SioClientBuilder};
use tidings_tests::{ClientScript, RawHttpClient};

use crate::installation::{Installation, SERVICE_TIMEOUT};

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn watchdog_restarts_stuck_node_without_losing_events() {
    let site = Installation::new();
    let drop_in = "/etc/systemd/system/tidings.service.d/watchdog.conf";
    // Shorten the watchdog timeout.
    site.container
        .write_file(drop_in, "[Service]\nWatchdogSec=4\n");
    site.run_systemctl(&["daemon-reload"]);
    site.run_systemctl(&["start", "tidings"]);
    let alice = site.create_session("alice").await;
    let mut client = site.subscribe_to_trades(&alice).await;
    site.report_executed_trade("alice", 0).await;
    client.expect_event("trade:executed").await;
    let recovery = client.drop_connection();
    site.report_executed_trade("alice", 1).await;

    let id = site.container.unit_main_pid("tidings").to_string();
    let mut holder = ClientScript::python("hold_thread.py")
        .args([&*id, "shard-0"])
        .start();
    holder.wait_for_line("held").await;
    let aborted = "journalctl --unit=tidings | grep -q 'with signal SIGABRT'";
    site.container
        .retry_until_success(&["sh", "-c", aborted], SERVICE_TIMEOUT);
    let restarted_once = "test $(systemctl show --value -p NRestarts tidings) = 1 && \
                 systemctl is-active tidings";
    site.container
        .retry_until_success(&["sh", "-c", restarted_once], SERVICE_TIMEOUT);
    let journal = site.container.service_journal();
    assert!(
        journal.contains("shard-0") && journal.contains("Watchdog timeout"),
        "{journal}"
    );

    let client = SioClientBuilder::new(&site.public_address)
        .auth(alice.auth_payload())
        .with_recovery_token(&recovery);
    let mut client = client.connect().await.expect("failed to reconnect");
    assert!(client.is_recovered());
    assert_eq!(client.expect_event("trade:executed").await.args[0]["n"], 1);
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn reload_applies_valid_config_and_reports_invalid() {
    let site = Installation::install_and_start();
    let cross_origin_status = async || {
        let headers = [("Origin", "https://a.example")];
        let path = "/socket.io/?EIO=4&transport=polling";
        RawHttpClient::request_on_new_connection(&site.public_address, "GET", path, &headers, b"")
            .await
            .status
    };
    let id = site.container.unit_main_pid("tidings");
    assert_eq!(cross_origin_status().await, 403);
    site.set_config_toml("origins", "[\"https://a.example\"]");
    site.run_systemctl(&["reload", "tidings"]);
    assert_eq!(cross_origin_status().await, 200);
    site.set_config_toml("origins", "[\"no origin\"]");
    let refused = site.container.run(&["systemctl", "reload", "tidings"]);
    assert_ne!(refused.exit_code, 0, "{}", refused.stdout_and_stderr);
    assert!(
        site.container.service_journal().contains("http.origins"),
        "{}",
        site.container.service_journal()
    );
    assert_eq!(
        (site.service_state().as_str(), cross_origin_status().await),
        ("active", 200)
    );
    assert_eq!(
        site.container.unit_main_pid("tidings"),
        id,
        "a reload must not restart the node"
    );
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn systemd_credentials_are_loaded_and_stay_private() {
    let site = Installation::new();
    let key = site
        .container
        .run(&["tidings", "cluster", "key"])
        .expect_success();
    site.container
        .write_file("/etc/credstore/tidings.cluster.key", &key);
    site.container
        .run(&["chmod", "-R", "go=", "/etc/credstore"])
        .expect_success();
    let address = crate::installation::free_loopback_address();
    site.set_config_string("advertise", &address);
    let text = site.container.read_file("/etc/tidings/tidings.toml");
    site.container.write_file(
        "/etc/tidings/tidings.toml",
        &text.replace("0.0.0.0:7946", &address),
    );
    site.set_config_string("name", "one");
    site.run_systemctl(&["start", "tidings"]);
    let (status, cluster) = site
        .api_request("GET", "/api/v1/cluster", Value::Null)
        .await;
    assert_eq!(status, 200, "{cluster}");
    assert!(cluster.to_string().contains(&address), "{cluster}");
    let secret = key.lines().nth(1).expect("a key has lines");
    assert!(!site.container.service_journal().contains(secret));
    let others = [
        "runuser",
        "-u",
        "nobody",
        "--",
        "cat",
        "/run/credentials/tidings.service/cluster.key",
    ];
    assert_ne!(site.container.run(&others).exit_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn socket_activation_queues_clients_during_restart() {
    let site = Installation::new();
    let drop_in = "/etc/systemd/system/tidings.socket.d/port.conf";
    site.container.write_file(
        drop_in,
        "[Socket]\nListenStream=\nListenStream=127.0.0.1:443\n",
    );
    site.run_systemctl(&["daemon-reload"]);
    site.run_systemctl(&["start", "tidings.socket"]);
    assert_eq!(site.service_state(), "inactive");
    let low = "127.0.0.1:443";
    // The first connection starts the node.
    let health = RawHttpClient::get(low, "/health").await;
    assert!([200, 503].contains(&health.status), "{}", health.text());
    site.container
        .retry_until_success(&["systemctl", "is-active", "tidings"], SERVICE_TIMEOUT);
    // No connection is refused and no response is lost during a restart.
    let restart = async {
        let machine = &site.container;
        tokio::task::block_in_place(|| {
            machine
                .run(&["systemctl", "restart", "tidings"])
                .expect_success()
        });
    };
    let poll_health = async {
        for _ in 0..200 {
            RawHttpClient::get(low, "/health").await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let poller = tokio::spawn(poll_health);
    restart.await;
    poller.await.expect("a request failed during the restart");
    assert_eq!(RawHttpClient::get(low, "/health").await.status, 200);
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn systemctl_stop_drains_clients() {
    let site = Installation::install_and_start();
    let alice = site.create_session("alice").await;
    let mut client = site.subscribe_to_trades(&alice).await;
    site.run_systemctl(&["stop", "--no-block", "tidings"]);
    let DisconnectKind::TransportClosed(frame) = client.wait_for_disconnect().await else {
        panic!("got DISCONNECT, after which clients do not reconnect")
    };
    if let Some((code, reason)) = frame {
        assert_eq!((code, reason.as_str()), (1013, "shutting_down"));
    }
    let stopped = "test $(systemctl show --value -p ActiveState tidings) = inactive";
    site.container
        .retry_until_success(&["sh", "-c", stopped], SERVICE_TIMEOUT);
    assert_eq!(
        site.container.systemd_unit_property("tidings", "Result"),
        "success"
    );
    assert!(site.container.service_journal().contains("drained cleanly"));
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn killed_node_restarts_without_losing_events() {
    let site = Installation::install_and_start();
    let alice = site.create_session("alice").await;
    let mut client = site.subscribe_to_trades(&alice).await;
    site.report_executed_trade("alice", 0).await;
    client.expect_event("trade:executed").await;
    let recovery = client.drop_connection();
    site.report_executed_trade("alice", 1).await;
    site.run_systemctl(&["kill", "--kill-whom=main", "--signal=KILL", "tidings"]);
    let restarted_once = "test $(systemctl show --value -p NRestarts tidings) = 1 && \
                 systemctl is-active tidings";
    site.container
        .retry_until_success(&["sh", "-c", restarted_once], SERVICE_TIMEOUT);
    // Even in the unit's sandbox, the store must detect that the machine did not reboot.
    let client = SioClientBuilder::new(&site.public_address)
        .auth(alice.auth_payload())
        .with_recovery_token(&recovery);
    let mut client = client.connect().await.expect("failed to reconnect");
    assert!(client.is_recovered());
    assert_eq!(client.expect_event("trade:executed").await.args[0]["n"], 1);
}
