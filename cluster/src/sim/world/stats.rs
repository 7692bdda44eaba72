//! Event counts over all simulated worlds.

use crate::proto::ControlFrame;
use tidings_test_support::sim_stats;

sim_stats! { pub(in crate::sim), more than 50:
    starts kills stops drains cuts losses timeouts hangups distrusts downs joins
    snapshots deltas resyncs others spoiled
    // Node pairs checked, and forwarding guarantees verified between them.
    checks promises
}

impl Seen {
    pub(super) fn count_frame(&mut self, frame: &ControlFrame) {
        match frame {
            ControlFrame::Snapshot { .. } => self.snapshots += 1,
            ControlFrame::Delta { .. } => self.deltas += 1,
            ControlFrame::Resync => self.resyncs += 1,
            _ => {}
        }
    }
}
