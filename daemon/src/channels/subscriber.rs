//! The state that a socket keeps for its subscriptions. Only its shard uses it, and it ends with the
//! socket.

mod quota;
mod waiting;

use std::{collections::HashSet, sync::Arc};

use tidings_dataplane::{handler::SocketContext, limits::PeerSubscriptions};

pub(super) use self::quota::RoomQuota;
use self::waiting::WaitingRequests;
use super::{ChannelHandler, access::socket_user_id, batches::Batch};

pub(super) struct Subscriber {
    pub(super) quota: RoomQuota,
    pub(super) waiting: WaitingRequests,
    /// Present while the socket asks other nodes about its rooms.
    pub(super) peer_lookup: Option<Box<PeerLookup>>,
    /// Absent until it is needed, as for most sockets.
    batch: Option<Box<Batch>>,
}

/// The state of a socket's queries for its user's rooms on other nodes.
#[derive(Default)]
pub(super) struct PeerLookup {
    /// The waiting requests for the next query.
    pub(super) request_ids: Vec<u32>,
    /// The rooms of those requests.
    pub(super) rooms: HashSet<Arc<str>>,
    /// The response to the last query, while its requests resume.
    pub(super) response: Option<PeerSubscriptions>,
}

impl Subscriber {
    pub(super) fn batch(&mut self) -> &mut Batch {
        self.batch.get_or_insert_default()
    }
}

impl ChannelHandler {
    /// Returns a socket's state, which is created at its first use.
    pub(super) fn subscriber<'a>(&self, context: &'a mut SocketContext<'_>) -> &'a mut Subscriber {
        let user = socket_user_id(context);
        let state = context.state.get_or_insert_with(|| {
            Box::new(Subscriber {
                quota: RoomQuota::new(self.limits.clone(), user),
                waiting: WaitingRequests::default(),
                peer_lookup: None,
                batch: None,
            })
        });
        state
            .downcast_mut()
            .expect("only this handler sets the state of its sockets")
    }
}
