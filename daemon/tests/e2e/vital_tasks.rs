//! A node exits if any task that it needs fails.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use tidings_harness::{NodeBuilder, port::free_loopback_address};

const EXIT_CODE: i32 = 70;

/// The tasks of the node of `node_with_all_tasks`.
const TASKS: &str = "Admin UI,Admin UI commands,MongoDB pings,MongoDB sessions,Redis listener,acceptor,\
    acceptor stop,admin socket,change stream,cluster,deletion sweeps,discovery,gossip,gossip sync,\
    handler emits,health,history,history delivery,hooks,housekeeping,key sets,known peers,last values,\
    link monitor,memory budget,origin,path selection,peer listener,presence,private listener,\
    pub/sub listener,rate limit sync,record retries,reloads,removed users,run time,server directory,\
    server failover,shard,shard jobs,watchdog";

/// The tasks that a node has for each peer.
const PEER_TASKS: [&str; 4] = ["link", "replication", "server lists", "summaries"];

/// The tasks that cannot return before they are told to.
const ENDED_ON_REQUEST: [&str; 4] = ["Admin UI commands", "acceptor", "history", "shard"];

fn cluster_node(name: &str) -> NodeBuilder {
    NodeBuilder::new()
        .with_setting("node.name", name)
        .with_setting("cluster.key", "0123456789abcdefghijklmnopqrstuv")
        .with_setting("cluster.listen", "127.0.0.1:0")
        .with_setting("cluster.size", 1)
}

/// Returns a cluster of one. Nothing listens at its services' address.
fn node_with_all_tasks() -> NodeBuilder {
    let closed = free_loopback_address();
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$K13EBUiG7JV+9ZxztmHFTdb7J0WQsnj2V8bZaqyPptE";
    let tables = format!(
        "[[hooks]]\nurl = 'http://{closed}'\nsecret = 'the secret of a hook in a test'\nevents = ['disconnect']\n\
         [[mongodb.streams]]\nname = 'orders'\ncollection = 'orders'\nroom = 'orders'\nevent = 'order'"
    );
    cluster_node("a")
        .with_setting("listen.redis", "127.0.0.1:0")
        .with_setting("listen.pubsub", "127.0.0.1:0")
        .with_setting("admin_ui.enabled", true)
        .with_setting("admin_ui.password_hash", hash)
        .with_setting("auth.forward.url", format!("http://{closed}"))
        .with_setting("mongodb.uri", format!("mongodb://{closed}/app"))
        .with_setting("mongodb.sessions", "sessions")
        .toml_tables(&tables)
}

#[tokio::test]
async fn list_of_tasks_is_complete() {
    let node = node_with_all_tasks().with_setting("log.level", "info,tidings_util=debug");
    let node = node.start().await;
    for task in TASKS.split(',') {
        node.wait_for_log(&format!("task=\"{task}\"")).await;
    }
    let log = node.log_output();
    let started = log
        .split("task=\"")
        .skip(1)
        .filter_map(|it| it.split('"').next());
    assert_eq!(BTreeSet::from_iter(started), TASKS.split(',').collect());
}

#[tokio::test]
async fn node_exits_if_a_task_panics_or_ends() {
    tidings_harness::reserve_nodes(2);
    let panics = TASKS
        .split(',')
        .map(|task| ("PANIC_IN_TASK", task, "panicked"));
    let endless = TASKS.split(',').filter(|it| !ENDED_ON_REQUEST.contains(it));
    let cases = panics.chain(endless.map(|task| ("END_OF_TASK", task, "ended")));
    let assert_exits = async |(variable, task, cause)| {
        let node = node_with_all_tasks().env(variable, task);
        let (status, log) = node.run_until_exit().await;
        assert_eq!(status.code(), Some(EXIT_CODE), "{task}: {log}");
        assert!(
            log.contains(&format!("task=\"{task}\" cause=\"{cause}\"")),
            "{log}"
        );
    };
    stream::iter(cases)
        .for_each_concurrent(2, assert_exits)
        .await;
}

#[tokio::test]
async fn node_exits_if_a_task_for_a_peer_panics() {
    tidings_harness::reserve_nodes(2);
    for task in PEER_TASKS {
        let mut seed = cluster_node("seed").start().await;
        let node =
            cluster_node("other").with_setting("cluster.seeds", vec![seed.cluster_address()]);
        let (status, log) = node.env("PANIC_IN_TASK", task).run_until_exit().await;
        seed.force_kill();
        assert_eq!(status.code(), Some(EXIT_CODE), "{task}: {log}");
        assert!(
            log.contains(&format!("task=\"{task}\" cause=\"panicked\"")),
            "{log}"
        );
    }
}
