//! Chooses the shard for a new client.
//!
//! An event wakes every shard that has a recipient, which costs more than a delivery. A node with few
//! clients therefore keeps them together, and uses further shards as it fills.

use std::sync::atomic::Ordering::Relaxed;

use super::command::ShardHandle;

/// Number of clients up to which a shard is filled before the next. It writes to all of them in
/// about 10 ms.
const PACKED_CLIENTS: usize = 1024;

/// Number of handshakes and polls at which a shard counts as busy, so that a storm uses all cores.
const PACKED_STREAMS: usize = 32;

/// Number of extra clients that a shard may be given if its thread serves a linked server. On that
/// shard, the server's replies need no cross-thread wakeup, which would cost more than all other
/// processing.
const LINKED_SERVER_BIAS: usize = 64;

/// How clients are distributed over the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Shards are filled in order, and evenly once all are full or busy.
    Packed,
    /// Each client goes to the shard that has the fewest.
    Even,
}

impl Placement {
    /// Returns the shard for the next client.
    pub fn choose(self, shards: &[ShardHandle]) -> Option<&ShardHandle> {
        let packs = self == Self::Packed && !shards.iter().any(has_link);
        let packed = shards.iter().find(|it| packs && has_room(it));
        packed.or_else(|| shards.iter().min_by_key(|it| load(it)))
    }
}

fn has_link(shard: &ShardHandle) -> bool {
    shard.metrics.server_link_count.load(Relaxed) > 0
}

fn has_room(shard: &ShardHandle) -> bool {
    shard.open_stream_count() < PACKED_CLIENTS
        && shard.metrics.open_stream_count.load(Relaxed) < PACKED_STREAMS
}

fn load(shard: &ShardHandle) -> usize {
    shard.open_stream_count() + LINKED_SERVER_BIAS * usize::from(!has_link(shard))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::shard::metrics::ShardMetrics;

    fn create_shards() -> [ShardHandle; 3] {
        std::array::from_fn(|_| ShardHandle::new().0)
    }

    /// Adds clients to `counter` of their shards, and returns each shard's total.
    fn place(
        placement: Placement,
        shards: &[ShardHandle; 3],
        count: usize,
        counter: fn(&ShardMetrics) -> &AtomicUsize,
    ) -> [usize; 3] {
        for _ in 0..count {
            counter(&placement.choose(shards).unwrap().metrics).fetch_add(1, Relaxed);
        }
        shards.each_ref().map(ShardHandle::open_stream_count)
    }

    #[test]
    fn shards_fill_in_order_and_then_evenly() {
        let shards = create_shards();
        let connect = |count| place(Placement::Packed, &shards, count, |it| &it.connection_count);
        assert_eq!(connect(1100), [1024, 76, 0]);
        assert_eq!(connect(4900), [2000; 3]);
    }

    #[test]
    fn storm_of_handshakes_uses_all_shards() {
        let totals = place(Placement::Packed, &create_shards(), 300, |it| {
            &it.open_stream_count
        });
        assert_eq!(totals, [100; 3]);
    }

    #[test]
    fn even_placement_spreads_the_first_clients() {
        let totals = place(Placement::Even, &create_shards(), 3, |it| {
            &it.connection_count
        });
        assert_eq!(totals, [1; 3]);
    }

    #[test]
    fn shard_with_a_link_gets_the_first_clients() {
        let shards = create_shards();
        shards[2].metrics.server_link_count.store(1, Relaxed);
        let totals = place(Placement::Packed, &shards, 67, |it| &it.connection_count);
        assert_eq!(totals, [1, 1, 65]);
    }
}
