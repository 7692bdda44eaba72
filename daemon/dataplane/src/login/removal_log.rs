//! PURE: a shard's recent removals from rooms, which cancel the joins that were pending then.
//!
//! Requests and removals are numbered in one sequence. A removal is kept only while an earlier
//! request may be pending, which the timeouts of hooks and snapshots limit.

use std::{collections::HashMap, sync::Arc};

use tidings_common::{
    expiring_map::shrink_if_sparse,
    memory::{MemoryCharge, MemoryUse},
};

/// Estimated memory of a removal, besides its names.
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// Marks the start of a request that may join rooms when it completes.
#[derive(Clone, Debug)]
pub struct RequestTicket {
    number: u64,
    /// Keeps later removals in the log.
    _period: Arc<u64>,
}

/// The removals that pending requests must respect.
#[derive(Debug, Default)]
pub(crate) struct RemovalLog {
    last_number: u64,
    /// The number at the last sweep, shared with the tickets issued since.
    period: Arc<u64>,
    /// Earlier periods that still have tickets, oldest first.
    open_periods: Vec<Arc<u64>>,
    by_socket_and_room: HashMap<(Arc<str>, Arc<str>), SocketRemoval>,
    by_room: HashMap<Arc<str>, Vec<RoomRemoval>>,
}

#[derive(Debug)]
struct SocketRemoval {
    number: u64,
    /// Requests with a lower number may not join the room.
    cancels_below: u64,
    _charge: MemoryCharge,
}

/// A removal of all members of a room.
#[derive(Debug)]
struct RoomRemoval {
    number: u64,
    namespace: Option<String>,
    except: Vec<String>,
    _charge: MemoryCharge,
}

impl RemovalLog {
    /// Starts the request that the next tickets belong to.
    pub(crate) fn begin_request(&mut self) {
        self.last_number += 1;
    }

    pub(crate) fn ticket(&self) -> RequestTicket {
        RequestTicket {
            number: self.last_number,
            _period: self.period.clone(),
        }
    }

    /// Records a socket's removal. One in the response to the request `cause` cancels only the
    /// requests before that, so that a client can leave and rejoin without waiting in between.
    pub(crate) fn record_for_socket(
        &mut self,
        socket: &Arc<str>,
        room: &Arc<str>,
        cause: Option<&RequestTicket>,
    ) {
        let Some(number) = self.next_removal_number() else {
            return;
        };
        let key = (socket.clone(), room.clone());
        let earlier = self
            .by_socket_and_room
            .get(&key)
            .map_or(0, |it| it.cancels_below);
        let removal = SocketRemoval {
            number,
            cancels_below: cause.map_or(number, |it| it.number).max(earlier),
            _charge: MemoryUse::Caches.charge(ENTRY_OVERHEAD_BYTES + room.len()),
        };
        self.by_socket_and_room.insert(key, removal);
    }

    /// Records the removal of all members of `room`, apart from the members of `except`.
    pub(crate) fn record_for_room(
        &mut self,
        namespace: Option<&str>,
        room: &str,
        except: &[String],
    ) {
        let Some(number) = self.next_removal_number() else {
            return;
        };
        let except_bytes: usize = except.iter().map(|it| size_of::<String>() + it.len()).sum();
        self.by_room
            .entry(room.into())
            .or_default()
            .push(RoomRemoval {
                number,
                namespace: namespace.map(str::to_owned),
                except: except.to_vec(),
                _charge: MemoryUse::Caches.charge(ENTRY_OVERHEAD_BYTES + room.len() + except_bytes),
            });
    }

    /// Returns whether a socket was removed from `room` after a request began.
    pub(crate) fn was_removed_since(
        &self,
        ticket: &RequestTicket,
        socket: &Arc<str>,
        room: &Arc<str>,
    ) -> bool {
        self.find(socket, room)
            .is_some_and(|it| ticket.number < it.number)
    }

    /// Returns whether a request may no longer join its socket to `room`.
    pub(crate) fn cancels_join(
        &self,
        ticket: &RequestTicket,
        (namespace, socket): (&str, &Arc<str>),
        room: &Arc<str>,
        is_member: impl Fn(&str) -> bool,
    ) -> bool {
        let applies = |removal: &RoomRemoval| {
            ticket.number < removal.number
                && removal.namespace.iter().all(|it| it == namespace)
                && !removal
                    .except
                    .iter()
                    .any(|it| **it == **socket || is_member(it))
        };
        self.find(socket, room)
            .is_some_and(|it| ticket.number < it.cancels_below)
            || self.by_room.get(room).into_iter().flatten().any(applies)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open_periods.is_empty()
            && self.by_socket_and_room.is_empty()
            && self.by_room.is_empty()
    }

    /// Forgets the removals that precede all pending requests. Call periodically.
    pub(crate) fn sweep(&mut self) {
        let ended = std::mem::replace(&mut self.period, Arc::new(self.last_number));
        self.open_periods.push(ended);
        self.open_periods.retain(|it| Arc::strong_count(it) > 1);
        let oldest = **self.open_periods.first().unwrap_or(&self.period);
        self.by_socket_and_room.retain(|_, it| it.number > oldest);
        self.by_room.retain(|_, removals| {
            removals.retain(|it| it.number > oldest);
            !removals.is_empty()
        });
        shrink_if_sparse(&mut self.by_socket_and_room);
        shrink_if_sparse(&mut self.by_room);
    }

    fn find(&self, socket: &Arc<str>, room: &Arc<str>) -> Option<&SocketRemoval> {
        self.by_socket_and_room.get(&(socket.clone(), room.clone()))
    }

    /// Numbers a removal. Returns `None` if no request is pending.
    fn next_removal_number(&mut self) -> Option<u64> {
        self.last_number += 1;
        let has_tickets = Arc::strong_count(&self.period) > 1 || !self.open_periods.is_empty();
        has_tickets.then_some(self.last_number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_removal_cancels_earlier_joins_until_they_end() {
        let mut log = RemovalLog::default();
        let earlier = log.ticket();
        log.record_for_room(Some("/"), "r", &["staff".to_owned()]);
        log.sweep();
        log.sweep();
        let cancels = |ticket: &RequestTicket, namespace: &str, is_staff: bool| {
            log.cancels_join(ticket, (namespace, &"s".into()), &"r".into(), |_| is_staff)
        };
        assert!(cancels(&earlier, "/", false));
        assert!(!cancels(&earlier, "/", true));
        assert!(!cancels(&earlier, "/other", false));
        assert!(!cancels(&log.ticket(), "/", false));
        drop(earlier);
        log.sweep();
        assert!(log.is_empty());
    }
}
