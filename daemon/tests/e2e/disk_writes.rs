//! Tests that idle clients and failed starts cause no needless writes.

use std::{
    collections::BTreeMap,
    net::TcpListener,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use tidings_harness::{NodeBuilder, eventually_within};

/// Time without writes that counts as idle. Every housekeeping task runs within it.
const QUIET_PERIOD: Duration = Duration::from_secs(7);

fn modification_times(dir: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut times = BTreeMap::new();
    for entry in dir.read_dir().expect("a directory").flatten() {
        if entry.path().is_dir() {
            times.extend(modification_times(&entry.path()));
        } else if let Ok(metadata) = entry.metadata() {
            times.insert(entry.path(), metadata.modified().expect("a timestamp"));
        }
    }
    times
}

#[tokio::test]
async fn node_with_an_idle_client_stops_writing() {
    let node = NodeBuilder::new().start().await;
    let mut ann = node.connect_with_new_session("ann").await;
    let last_change = std::cell::RefCell::new((BTreeMap::new(), Instant::now()));
    eventually_within(4 * QUIET_PERIOD, "the store is left alone", async || {
        let times = modification_times(&node.data_dir().join("store"));
        assert!(!times.is_empty());
        let mut last_change = last_change.borrow_mut();
        if times != last_change.0 {
            *last_change = (times, Instant::now());
        }
        last_change.1.elapsed() >= QUIET_PERIOD
    })
    .await;
    node.emit_to_room("user:ann", "still-connected", 0).await;
    ann.expect_event("still-connected").await;
}

#[tokio::test]
async fn taken_port_stops_the_node_before_its_history_starts() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for setting in ["listen.public", "listen.private", "listen.redis"] {
        let (status, log) = NodeBuilder::new()
            .with_setting(setting, taken.local_addr().unwrap().to_string())
            .run_until_exit()
            .await;
        assert_eq!(status.code(), Some(1), "{log}");
        assert!(log.contains(setting) && log.contains("store open"), "{log}");
        assert!(!log.contains("history open"), "{log}");
    }
}
