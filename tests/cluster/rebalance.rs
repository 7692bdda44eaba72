//! Evening out clients after nodes were added. The scripts start their own nodes.

use std::time::Duration;

use tidings_tests::{ClientScript, cases};

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(400);

cases! {
    clients_even_out_unless_the_balancer_is_sticky: run_script("command.test.mjs", &[]),
    added_node_gets_clients_of_linked_servers: run_script("linked.test.mjs", &[]),
    #[ignore = "a minute; tests/run --long runs it"]
    three_nodes_grow_to_six_with_round_robin: run_script("scale-out.test.mjs", &[]),
    #[ignore = "a minute; tests/run --long runs it"]
    three_nodes_grow_to_six_with_least_conn: run_script("scale-out.test.mjs", &["--method=least_conn"]),
    #[ignore = "minutes; tests/run --long runs it"]
    three_nodes_grow_to_six_while_one_restarts: run_script("scale-out.test.mjs", &["--restart"]),
}

async fn run_script(file: &str, args: &[&str]) {
    ClientScript::javascript(&format!("scenarios/rebalance/{file}"))
        .args(args.iter().copied())
        .run_timeout(SCRIPT_TIMEOUT)
        .run_with_own_nodes()
        .await;
}
