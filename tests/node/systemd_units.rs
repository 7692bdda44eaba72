//! Static checks of the systemd unit files, which need no running systemd.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tidings::config::Config;

const SERVICE_UNIT_FILES: [&str; 2] = ["tidings.service", "tidings-trader.service"];

fn unit_file_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../systemd")
        .join(name)
}

/// Parses a unit file, keeping the last value of each setting.
fn read_unit_settings(name: &str) -> BTreeMap<String, String> {
    let text = std::fs::read_to_string(unit_file_path(name)).expect("file exists");
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let pairs = pairs.filter(|(name, _)| !name.starts_with('#'));
    pairs
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

#[test]
fn services_pass_systemd_security_analysis() {
    let mut analyze = Command::new("systemd-analyze");
    // The threshold is in tenths, so this allows an exposure score of 1.5.
    analyze.args(["security", "--offline=yes", "--threshold=15", "--no-pager"]);
    let services = SERVICE_UNIT_FILES.map(unit_file_path);
    let output = analyze.args(services).output();
    let output = output.expect("failed to run systemd-analyze; `tests/run --setup` installs it");
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn stop_timeout_exceeds_drain_deadline() {
    let seconds: u64 = read_unit_settings("tidings.service")["TimeoutStopSec"]
        .parse()
        .expect("seconds");
    let drain = Config::load(None, [])
        .expect("default config is valid")
        .drain;
    assert!(Duration::from_secs(seconds) >= drain.deadline + Duration::from_secs(10));
}

#[test]
fn services_always_restart_except_on_config_error() {
    for service in SERVICE_UNIT_FILES.map(read_unit_settings) {
        assert_eq!(service["StartLimitIntervalSec"], "0");
        assert_eq!(service["Restart"], "on-failure");
        let restart_delay: u64 = service["RestartSec"].parse().expect("seconds");
        assert!((2..=30).contains(&restart_delay), "its clients wait for it");
        assert_eq!(service["RestartPreventExitStatus"], "64");
    }
}

#[test]
fn service_can_read_boot_id() {
    // The store reads `/proc/sys` to distinguish a process crash from a machine crash.
    assert!(!read_unit_settings("tidings.service").contains_key("ProcSubset"));
}

#[test]
fn enabled_socket_starts_with_the_node() {
    assert_eq!(
        read_unit_settings("tidings.socket")["RequiredBy"],
        "tidings.service"
    );
}

#[test]
fn installed_settings_cannot_conflict_with_pasted_examples() {
    for text in [
        include_str!("../../packaging/tidings-starter.toml"),
        include_str!("../../packaging/tidings-trader.toml"),
    ] {
        assert_eq!(
            text.lines()
                .find(|it| !it.is_empty() && !it.starts_with('#')),
            None
        );
    }
}
