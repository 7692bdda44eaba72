//! How often what happened, over all worlds.

use crate::proto::Frame;
use tidings_bounds::seen;

seen! { pub(in crate::sim), more than 50:
    starts kills stops drains cuts losses timeouts hangups distrusts downs joins
    snapshots deltas resyncs others spoiled
    // Pairs of nodes that were looked at, and the promises between them.
    checks promises
}

impl Seen {
    pub(super) fn frame(&mut self, frame: &Frame) {
        match frame {
            Frame::Snapshot { .. } => self.snapshots += 1,
            Frame::Delta { .. } => self.deltas += 1,
            Frame::Resync => self.resyncs += 1,
            _ => {}
        }
    }
}
