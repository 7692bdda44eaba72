//! Tests for the priorities of lines in systemd's journal. `sd-daemon(3)` defines the prefixes.

use rustix::process::{Pid, Signal, kill_process};
use tidings_harness::{
    NodeBuilder, eventually,
    process::{assert_failure_has_error_priority, journal_stream},
    trader::{RunningTrader, trader_binary_path},
};

#[tokio::test]
async fn events_have_the_priority_of_their_level() {
    let node = NodeBuilder::new().start().await;
    let mut trader = RunningTrader::start_without_accounts(&node).await;
    let stream = journal_stream(trader.data_dir().with_file_name("log"));
    trader.kill();
    let wrapper = ["env", &format!("JOURNAL_STREAM={stream}")];
    trader.restart_with_wrapper_command(&wrapper).await;
    trader.run_cli_expecting_success("reload");
    assert!(
        trader
            .log_output()
            .contains("\n<6>tidings-trader: reloaded")
    );

    trader.edit_settings(|_| "lisen = 1".to_owned());
    kill_process(Pid::from_raw(trader.pid() as i32).unwrap(), Signal::HUP).unwrap();
    eventually("the rejected reload is an error", async || {
        trader
            .log_output()
            .contains("\n<3>tidings-trader: error: not reloaded")
    })
    .await;
}

#[tokio::test]
async fn invalid_settings_and_usage_are_errors() {
    for flag in ["--config", "--confg"] {
        let args = ["serve", flag, "a missing file\nwith two lines"];
        assert_failure_has_error_priority(&trader_binary_path(), &args).await;
    }
}
