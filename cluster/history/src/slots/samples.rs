//! Proptest strategies for all types that are sent or stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::{BoxedStrategy, Strategy, any};
use proptest::{collection, option};

use super::ids::MAX_SEQ;
use super::{EpochChain, EpochId, NodeId, QuorumBasis, RecordOwner, RosterId};

/// Generates arbitrary values of a type. The macros in `wire` implement it for composite types.
pub(super) trait Sample: Debug + Sized + 'static {
    fn sample() -> BoxedStrategy<Self>;
}

macro_rules! samples {
    ($($type:ty $(where $($of:ident),+)? = $strategy:expr;)*) => {
        $(impl$(<$($of: Sample),+>)? Sample for $type {
            fn sample() -> BoxedStrategy<Self> {
                $strategy.boxed()
            }
        })*
    };
}

samples! {
    bool = any::<bool>();
    u8 = any::<u8>();
    u32 = any::<u32>();
    // Counters are bounded by `MAX_SEQ`.
    u64 = 0..=MAX_SEQ;
    Bytes = collection::vec(any::<u8>(), 0..6).prop_map(Bytes::from);
    NodeId = any::<u64>().prop_map(NodeId);
    EpochId = (u64::sample(), any::<u64>()).prop_map(|(counter, random)| EpochId { counter, random });
    RecordOwner = any::<[u64; 3]>().prop_map(|[node, boot, connection]| RecordOwner {
        node: NodeId(node),
        boot,
        connection,
    });
    EpochChain = collection::vec((1..5_u64, any::<u64>(), 0..9_u64), 0..5).prop_map(chain_from_steps);
    RosterId = (0..RosterId::LINEAGE_LIMIT, any::<u32>())
        .prop_map(|(lineage, version)| RosterId { lineage, version });
    QuorumBasis = (Option::<RosterId>::sample(), 0..100_u64)
        .prop_map(|(id, size)| id.map_or(QuorumBasis::Provisional(size), QuorumBasis::Agreed));
    BTreeSet<NodeId> = collection::btree_set(NodeId::sample(), 0..4);
    Option<T> where T = option::of(T::sample());
    Vec<T> where T = collection::vec(T::sample(), 0..4);
    Arc<T> where T = T::sample().prop_map(Arc::new);
    BTreeMap<Bytes, T> where T = collection::btree_map(Bytes::sample(), T::sample(), 0..4);
    (A, B) where A, B = (A::sample(), B::sample());
    (A, B, C) where A, B, C = (A::sample(), B::sample(), C::sample());
}

/// Builds a valid chain. Each step is a counter increment, a random part, and the length of the
/// previous epoch.
fn chain_from_steps(steps: Vec<(u64, u64, u64)>) -> EpochChain {
    let (mut counter, mut start) = (0, 1);
    let epochs = steps.into_iter().map(|(up, random, length)| {
        (counter, start) = (counter + up, start + length);
        (EpochId { counter, random }, start)
    });
    EpochChain(epochs.collect())
}
