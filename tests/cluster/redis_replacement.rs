//! Tests of Tidings in the place of Redis. The scripts start and stop their own nodes.

use tidings_tests::{ClientScript, cases, node::tidings_binary_path};
use tokio::sync::Semaphore;

/// Each script starts up to a dozen processes. All at once would starve each other of CPU.
static RUNNING_SCRIPTS: Semaphore = Semaphore::const_new(2);

async fn run(script: &str, args: &[&str]) {
    let _permit = RUNNING_SCRIPTS.acquire().await;
    let script = ClientScript::javascript(script).args(args.iter().copied());
    script
        .env("TIDINGS_BINARY", &tidings_binary_path().to_string_lossy())
        .run()
        .await;
}

cases! {
    pubsub_replies_as_redis_does: run("scenarios/pubsub/protocol.test.mjs", &[]),
    transactions_work_and_refusals_are_reported: run("scenarios/pubsub/transactions.test.mjs", &[]),
    messages_and_queries_reach_all_nodes: run("scenarios/pubsub/cluster.test.mjs", &[]),
    python_servers_share_clients_across_a_restart: run("scenarios/pubsub/python.test.mjs", &[]),
    servers_lose_nothing_silently_when_they_or_nodes_stop: run("scenarios/adapter/outages.test.mjs", &[]),
    rolling_restart_loses_no_broadcast: run("scenarios/adapter/restarts.test.mjs", &[]),
    recoverable_events_survive_their_links_and_nodes: run("scenarios/history/senders.test.mjs", &[]),
    one_name_links_a_server_to_every_node: run("scenarios/link/one-name.test.mjs", &[]),
    applications_stay_apart: run("scenarios/adapter/applications.test.mjs", &[]),
    three_processes_behave_as_on_redis: run("models/differential-redis/main.mjs", &["--count=6"]),
}
