//! Tests that both programs opt out of transparent huge pages, whatever the system's setting is.

use tidings_harness::{NodeBuilder, trader::RunningTrader};

#[tokio::test]
async fn node_and_trader_disable_huge_pages() {
    let node = NodeBuilder::new().start().await;
    let trader = RunningTrader::start_without_accounts(&node).await;
    for pid in [node.pid(), trader.pid()] {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        // The field reflects `PR_SET_THP_DISABLE`; see Linux's Documentation/filesystems/proc.rst.
        assert!(status.contains("THP_enabled:\t0"), "{status}");
    }
}
