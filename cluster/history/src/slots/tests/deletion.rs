//! Tests of deletions on logs that are not on the branch that they name.

use super::cluster::{TestCluster, test_slot_settings};
use crate::slots::*;

#[test]
fn other_branch_loses_only_events_from_before_the_deletion() {
    for (is_whole_room, seq, remaining) in [(true, 1, 1), (false, 1, 2), (false, 100, 1)] {
        let (mut cluster, node) = (TestCluster::new(1, &test_slot_settings()), NodeId(1));
        cluster.emit_event(node, "a:0", 1, "old".into());
        cluster.emit_event(node, "a:0", 2, "old".into());
        let epoch = EpochId {
            counter: 99,
            random_tiebreaker: 0,
        };
        let deletion = Deletion {
            up_to: Position { epoch, seq },
            cutoff_ms: cluster.now_ms,
            is_whole_room,
            expires_ms: u64::MAX,
        };
        cluster.run_for(100);
        cluster.emit_event(node, "a:0", 3, "new".into());
        cluster.node(node).apply_deletion(0, "a:0".into(), deletion);
        assert_eq!(
            cluster.node(node).servable_events(0, &"a:0".into()).len(),
            remaining
        );
    }
}
