//! Keeps the latest values of conflated rooms consistent between nodes.
//!
//! A node is sent values only for rooms with local members, and a forward can be lost.
//!
//! | module | contents |
//! |---|---|
//! | `fetch` | asks peers for newer values, for a room's first member and after a gap |
//! | `invalidate` | removes outdated values from nodes without members |
//! | `handover` | gives a draining node's values to a peer |
//! | `page` | the wire format of values |

pub(super) mod fetch;
pub(super) mod handover;
pub(super) mod invalidate;
pub(super) mod page;

use std::sync::Arc;

use super::ClusterRelay;

const MAX_ROOMS_PER_REQUEST: usize = 1000;

impl ClusterRelay {
    /// Fetches and invalidates latest values until the node stops.
    pub async fn run_latest_value_fetcher(self: Arc<Self>) {
        if let (Some(local), Some(cluster)) = (self.local_node.upgrade(), self.cluster()) {
            tokio::join!(
                fetch::fetch_queued_rooms(&local, cluster),
                fetch::refresh_after_gaps(&local, cluster, &self.replica),
                invalidate::send_invalidations_periodically(&local, cluster),
            );
        }
    }
}
