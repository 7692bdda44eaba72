//! Tests of installing, upgrading and removing the package.

use tidings_tests::{DebianContainer, RawHttpClient, machine};

use crate::installation::{INITIAL_VERSION, Installation, SERVICE_TIMEOUT, UPGRADE_VERSION};

/// Shell command that lists the files that the package or the node may have left behind.
const FIND_LEFTOVER_FILES_COMMAND: &str = "find / -xdev \\( -path /proc -o -path /root -o -path /var/lib/dpkg \
                      -o -path /var/log -o -path /sys \\) -prune -o -name '*tidings*' -print";

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn package_instructions_yield_running_node() {
    let mut machine = DebianContainer::new();
    let package = machine.copy_package(&machine::tidings_package_path(INITIAL_VERSION));
    let output = machine
        .run(&["dpkg", "--install", &package])
        .expect_success();
    // The package must print the commands that this test runs below.
    assert!(output.contains("  tidings check\n"), "{output}");
    assert!(
        output.contains("systemctl enable --now tidings"),
        "{output}"
    );
    machine.boot();
    let enabled = machine
        .run(&["systemctl", "is-enabled", "tidings"])
        .stdout_and_stderr;
    assert_eq!(enabled.trim(), "disabled");
    assert_eq!(
        machine.systemd_unit_property("tidings", "ActiveState"),
        "inactive"
    );
    for page in ["tidings.1", "tidings-serve.1", "tidings-user-add.1"] {
        let path = machine.host_path(&format!("/usr/share/man/man1/{page}.gz"));
        assert!(path.is_file(), "no {page}");
    }
    let completions = "/usr/share/bash-completion/completions/tidings";
    machine.run(&["bash", "-n", completions]).expect_success();
    let stat = ["stat", "--format", "%U:%G %a", "/etc/tidings/tidings.toml"];
    assert_eq!(
        machine.run(&stat).expect_success().trim(),
        "root:tidings 640"
    );

    let (public, private) = (
        crate::installation::free_loopback_address(),
        crate::installation::free_loopback_address(),
    );
    let path = "/etc/tidings/tidings.toml";
    let text = machine.read_file(path);
    let text = text.replacen("\"0.0.0.0:8080\"", &format!("\"{public}\""), 1);
    machine.write_file(
        path,
        &text.replacen("\"127.0.0.1:8081\"", &format!("\"{private}\""), 1),
    );
    machine.write_file(
        "/etc/credstore/tidings.auth.api_key",
        crate::installation::INSTALLATION_API_KEY,
    );
    machine.run(&["tidings", "check"]).expect_success();
    machine
        .run(&["systemctl", "enable", "--now", "tidings"])
        .expect_success();
    assert_eq!(RawHttpClient::get(&public, "/health").await.status, 200);
    let id = machine.unit_main_pid("tidings");
    let status = std::fs::read_to_string(format!("/proc/{id}/status"))
        .expect("failed to read the process status");
    let uid = status
        .lines()
        .find(|line| line.starts_with("Uid:"))
        .expect("a line");
    let uid = uid.split_whitespace().nth(1).expect("a number");
    let owner = ["id", "--user", "tidings"];
    assert_eq!(
        machine.run(&owner).expect_success().trim(),
        uid,
        "the node must run as its own user"
    );
    assert_ne!(uid, "0");
    // Commands run by root switch to the node's user, so they create no root-owned files.
    let create = ["tidings", "key", "create", "shop", "--scope", "emit"];
    assert!(machine.run(&create).expect_success().contains("tk_"));
    machine
        .run(&["systemctl", "stop", "tidings"])
        .expect_success();
    assert!(machine.run(&create).expect_success().contains("tk_"));
    let backup = "/var/backups/tidings/today";
    machine.run(&["tidings", "backup", backup]).expect_success();
    let find_root_owned = ["find", "/var/lib/tidings", backup, "-user", "root"];
    assert_eq!(machine.run(&find_root_owned).expect_success(), "");
    machine
        .run(&["systemctl", "start", "tidings"])
        .expect_success();
    assert_eq!(RawHttpClient::get(&public, "/health").await.status, 200);
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn upgrade_preserves_config_data_and_service_state() {
    let site = Installation::install_and_start();
    let alice = site.create_session("alice").await;
    let before = site.container.unit_main_pid("tidings");
    let settings = site.container.read_file("/etc/tidings/tidings.toml");
    let package = site
        .container
        .copy_package(&machine::tidings_package_path(UPGRADE_VERSION));
    site.container
        .run(&["dpkg", "--install", &package])
        .expect_success();
    assert_eq!(site.service_state(), "active");
    assert_ne!(
        site.container.unit_main_pid("tidings"),
        before,
        "the service must be restarted"
    );
    assert_eq!(
        site.container.read_file("/etc/tidings/tidings.toml"),
        settings
    );
    site.subscribe_to_trades(&alice).await;
    // A stopped service stays stopped.
    site.run_systemctl(&["stop", "tidings"]);
    site.container
        .run(&["dpkg", "--install", &package])
        .expect_success();
    assert_eq!(site.service_state(), "inactive");
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn upgrade_with_invalid_config_leaves_node_running() {
    let site = Installation::install_and_start();
    let before = site.container.unit_main_pid("tidings");
    let path = "/etc/tidings/tidings.toml";
    let settings = site.container.read_file(path);
    site.container.write_file(
        path,
        &format!("{settings}\n[not_known_any_more]\nkey = 1\n"),
    );
    let package = site
        .container
        .copy_package(&machine::tidings_package_path(UPGRADE_VERSION));
    let output = site
        .container
        .run(&["dpkg", "--install", &package])
        .expect_success();
    assert!(
        output.contains("The node was not restarted") && output.contains("not_known_any_more"),
        "{output}"
    );
    assert_eq!(site.service_state(), "active");
    assert_eq!(site.container.unit_main_pid("tidings"), before);
    // Follow the advice in the message.
    site.container.write_file(path, &settings);
    site.run_systemctl(&["restart", "tidings"]);
    assert_ne!(site.container.unit_main_pid("tidings"), before);
}

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn remove_keeps_data_and_purge_deletes_it() {
    let site = Installation::install_and_start();
    site.run_systemctl(&["enable", "tidings"]);
    site.container
        .run(&["dpkg", "--remove", "tidings"])
        .expect_success();
    assert!(
        tokio::net::TcpStream::connect(&site.public_address)
            .await
            .is_err(),
        "the service must be stopped"
    );
    assert!(
        site.container
            .host_path("/etc/tidings/tidings.toml")
            .is_file()
    );
    assert!(site.container.host_path("/var/lib/tidings/store").is_dir());
    site.container
        .run(&["dpkg", "--purge", "tidings"])
        .expect_success();
    site.container
        .retry_until_success(&["sh", "-c", "! test -e /var/lib/tidings"], SERVICE_TIMEOUT);
    let left = site
        .container
        .run(&["sh", "-c", FIND_LEFTOVER_FILES_COMMAND])
        .expect_success();
    // Credentials belong to the operator, not to the package.
    let left: Vec<_> = left
        .lines()
        .filter(|path| !path.starts_with("/etc/credstore/"))
        .collect();
    assert_eq!(left, ["/var/backups/tidings"]);
}
