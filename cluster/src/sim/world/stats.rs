//! Event counts over all simulated worlds.

use crate::proto::ControlFrame;
use tidings_test_support::sim_stats;

sim_stats! { pub(in crate::sim), more than 50:
    starts kills suspends drains routes_blocked links_lost idle_timeouts links_closed
    false_suspicions peers_down interest_changes snapshots deltas resyncs
    remote_counts frame_faults
    // Node pairs checked, and forwarding guarantees verified between them.
    pairs_checked guarantees_checked
}

impl SimStats {
    pub(super) fn count_frame(&mut self, frame: &ControlFrame) {
        match frame {
            ControlFrame::RoomSnapshot { .. } => self.snapshots += 1,
            ControlFrame::RoomDelta { .. } => self.deltas += 1,
            ControlFrame::ResyncRequest => self.resyncs += 1,
            _ => {}
        }
    }
}
