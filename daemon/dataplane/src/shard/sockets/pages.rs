//! Finds a page of sockets in the order of their ids, without visiting all sockets for each page.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use super::SocketTable;
use crate::{
    event::{BROADCAST_ROOM, NamespaceId},
    ids::is_socket_id,
    shard::{
        keys::{SocketIndex, SocketKey},
        rooms::Rooms,
        target::SocketSelector,
    },
};

/// Time after the last page at which the index is dropped.
const INDEX_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A shard's sockets by id. Exists only while somebody pages through them, so that connects do not
/// pay for it.
pub(super) struct PageIndex {
    ids: BTreeSet<(Arc<str>, SocketIndex)>,
    /// Includes every socket whose CONNECT is not answered yet.
    connecting: HashSet<SocketIndex>,
    used_at: Instant,
}

impl PageIndex {
    pub(super) fn insert(&mut self, id: &Arc<str>, index: SocketIndex) {
        self.ids.insert((id.clone(), index));
        self.connecting.insert(index);
    }

    pub(super) fn remove(&mut self, id: &Arc<str>, index: SocketIndex) {
        self.ids.remove(&(id.clone(), index));
        self.connecting.remove(&index);
    }
}

impl SocketTable {
    /// Returns the number of connected sockets that match `target`, whose namespace has the id
    /// `namespace`, and those with the `limit` lowest ids after `after`. Returns `None` if visiting
    /// the matching sockets is as cheap.
    pub(crate) fn find_page_by_index(
        &mut self,
        (target, namespace): (&SocketSelector, Option<NamespaceId>),
        rooms: &Rooms,
        after: &str,
        limit: usize,
    ) -> Option<(usize, Vec<SocketKey>)> {
        if !target.users.is_empty() || !target.except.is_empty() {
            return None;
        }
        let room = match &target.rooms[..] {
            [] if target.everybody => namespace.map(|it| (it, BROADCAST_ROOM)),
            [room] if !target.everybody && room != BROADCAST_ROOM && !is_socket_id(room) => {
                Some((namespace?, room.as_str()))
            }
            _ => return None,
        };
        let socket_count = self.slab.len();
        let member_count = room.map_or(socket_count, |(it, room)| rooms.members(it, room).len());
        // A page takes about `limit * socket_count / member_count` steps through the index.
        if member_count.saturating_mul(member_count) <= limit.saturating_mul(socket_count) {
            return None;
        }
        let mut page_index = self
            .page_index
            .take()
            .unwrap_or_else(|| self.build_page_index());
        page_index.used_at = Instant::now();
        page_index.connecting.retain(|it| !self[*it].is_connected());
        let is_member = |index| room.is_none_or(|(it, room)| rooms.has_member(it, room, index));
        let connecting = page_index.connecting.iter().filter(|it| is_member(**it));
        let count = member_count - connecting.count();
        let later = page_index.ids.range((after.into(), SocketIndex::MAX)..);
        let page = later
            .filter(|(_, index)| is_member(*index) && self[*index].is_connected())
            .take(limit)
            .map(|(_, index)| self.key_of(*index))
            .collect();
        self.page_index = Some(page_index);
        Some((count, page))
    }

    pub(crate) fn drop_idle_page_index(&mut self, now: Instant) {
        self.page_index
            .take_if(|it| now.saturating_duration_since(it.used_at) > INDEX_IDLE_TIMEOUT);
    }

    fn build_page_index(&self) -> PageIndex {
        let (mut ids, mut connecting) = (Vec::new(), HashSet::new());
        for (index, socket) in self.iter() {
            ids.push((socket.id.clone(), index));
            connecting.extend((!socket.is_connected()).then_some(index));
        }
        PageIndex {
            ids: ids.into_iter().collect(),
            connecting,
            used_at: Instant::now(),
        }
    }
}
