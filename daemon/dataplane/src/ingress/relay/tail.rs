//! Collects the lines of `tidings tail` from all nodes.

use tidings_common::tail::{self, Filter, Kind, Line};

use super::{ClusterQueries, rpc::PeerRequest};
use crate::hub::LocalNode;

impl ClusterQueries {
    /// Starts or extends a watch on all nodes, and returns the lines that are ready. Returns `None`
    /// if this node has too many watches.
    pub async fn poll_tail(
        &self,
        local: &LocalNode,
        watch: &str,
        filter: Filter,
    ) -> Option<Vec<Line>> {
        let own = tail::poll(watch, &filter, local.node_name())?;
        let request = PeerRequest::PollTail {
            watch: watch.to_owned(),
            filter,
        };
        let (mut lines, (theirs, unresponsive)) =
            self.query_cluster(std::future::ready(own), &request).await;
        lines.extend(theirs.into_iter().flatten());
        lines.extend(unresponsive.iter().map(|node| {
            Line {
                node: node.to_string(),
                ..Line::new(Kind::Unreachable)
                    .with_detail("no lines from this node: it is down, or has too many watchers")
            }
        }));
        Some(tail::settle(watch, lines))
    }
}
