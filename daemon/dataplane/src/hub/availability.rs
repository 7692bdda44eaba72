//! Decides whether this node can serve a call that reads or changes sockets, rooms or sessions.

use super::EmitError;
use crate::shard::context::DataPlane;

/// Fails if a call would not reach this node's peers, and its result could not say so.
///
/// A node without a quorum does serve, because it may be the last survivor. Its results list the
/// nodes that they lack.
pub fn check(plane: &DataPlane) -> Result<(), EmitError> {
    if plane.is_closed() {
        Err(EmitError::NodeDraining)
    } else if plane.peers.is_joining_cluster() {
        Err(EmitError::NodeJoiningCluster)
    } else {
        Ok(())
    }
}
