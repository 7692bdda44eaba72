//! Wire encoding of each field type.
//!
//! The `fields!` and `kinds!` macros list the fields of a struct or enum once, and generate its
//! encoder, its decoder and a proptest strategy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};

use crate::slots::ids::MAX_SEQ;
use crate::slots::log::{EventDiff, EventInventory};
use crate::slots::message::{HeldSlot, HeldSlotsReport, RosterPaxosPromise};
use crate::slots::ping::Ping;
use crate::slots::{
    AgreedRoster, Deletion, Entry, EntryBody, EpochChain, EpochId, LogSnapshot, NodeId, Position,
    QuorumBasis, RecoveryRecord, RecoveryRecordOwner, ReplicaAssignment, RosterId, SealedLogReport,
    SnapshotCursor, SnapshotItemKey, StoredRecoveryRecord,
};

/// A value with a wire encoding.
pub(in crate::slots) trait WireField: Sized {
    /// Lower bound on the encoded size, used to validate list lengths.
    const MIN_ENCODED_LEN: usize = 1;

    fn write_to(&self, out: &mut BytesMut);
    fn read_from(input: &mut Bytes) -> Option<Self>;
}

impl WireField for u8 {
    fn write_to(&self, out: &mut BytesMut) {
        out.put_u8(*self);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        input.try_get_u8().ok()
    }
}

impl WireField for u32 {
    const MIN_ENCODED_LEN: usize = 4;

    fn write_to(&self, out: &mut BytesMut) {
        out.put_u32(*self);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        input.try_get_u32().ok()
    }
}

impl WireField for u64 {
    const MIN_ENCODED_LEN: usize = 8;

    fn write_to(&self, out: &mut BytesMut) {
        out.put_u64(*self);
    }

    /// Rejects values above `MAX_SEQ`, so that sums of counters cannot overflow.
    fn read_from(input: &mut Bytes) -> Option<Self> {
        let number = input.try_get_u64().ok()?;
        (number <= MAX_SEQ).then_some(number)
    }
}

/// A `u64` that is only compared, never added to, and so may have any value.
struct UnboundedU64(u64);

impl WireField for UnboundedU64 {
    const MIN_ENCODED_LEN: usize = 8;

    fn write_to(&self, out: &mut BytesMut) {
        out.put_u64(self.0);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        input.try_get_u64().ok().map(Self)
    }
}

impl WireField for bool {
    fn write_to(&self, out: &mut BytesMut) {
        out.put_u8((*self).into());
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        input.take_bool()
    }
}

impl WireField for Bytes {
    const MIN_ENCODED_LEN: usize = 4;

    fn write_to(&self, out: &mut BytesMut) {
        out.put_length_prefixed::<u32>(self);
    }

    /// Copies the field. A slice would keep the whole message alive for as long as a table holds
    /// one room name or id from it.
    fn read_from(input: &mut Bytes) -> Option<Self> {
        let field = Self::copy_from_slice((&input[..]).take_length_prefixed::<u32>()?);
        input.advance(Self::MIN_ENCODED_LEN + field.len());
        Some(field)
    }
}

impl<T: WireField> WireField for Option<T> {
    fn write_to(&self, out: &mut BytesMut) {
        self.is_some().write_to(out);
        if let Some(value) = self {
            value.write_to(out);
        }
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        match bool::read_from(input)? {
            true => T::read_from(input).map(Some),
            false => Some(None),
        }
    }
}

impl<T: WireField> WireField for Box<T> {
    const MIN_ENCODED_LEN: usize = T::MIN_ENCODED_LEN;

    fn write_to(&self, out: &mut BytesMut) {
        T::write_to(self, out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        T::read_from(input).map(Box::new)
    }
}

impl<T: WireField> WireField for Vec<T> {
    fn write_to(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        self.iter().for_each(|value| value.write_to(out));
    }

    /// Rejects a count that the remaining input cannot hold, before allocating.
    fn read_from(input: &mut Bytes) -> Option<Self> {
        let count = input.try_get_u32().ok()? as usize;
        if count > input.len() / T::MIN_ENCODED_LEN {
            return None;
        }
        (0..count).map(|_| T::read_from(input)).collect()
    }
}

impl<A: WireField, B: WireField> WireField for (A, B) {
    const MIN_ENCODED_LEN: usize = A::MIN_ENCODED_LEN + B::MIN_ENCODED_LEN;

    fn write_to(&self, out: &mut BytesMut) {
        self.0.write_to(out);
        self.1.write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        Some((A::read_from(input)?, B::read_from(input)?))
    }
}

impl<A: WireField, B: WireField, C: WireField> WireField for (A, B, C) {
    const MIN_ENCODED_LEN: usize = A::MIN_ENCODED_LEN + B::MIN_ENCODED_LEN + C::MIN_ENCODED_LEN;

    fn write_to(&self, out: &mut BytesMut) {
        self.0.write_to(out);
        self.1.write_to(out);
        self.2.write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        Some((
            A::read_from(input)?,
            B::read_from(input)?,
            C::read_from(input)?,
        ))
    }
}

impl<K: WireField + Ord, V: WireField> WireField for BTreeMap<K, V> {
    fn write_to(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        for (key, value) in self {
            key.write_to(out);
            value.write_to(out);
        }
    }

    /// Requires strictly ascending keys, so that a map has one encoding.
    fn read_from(input: &mut Bytes) -> Option<Self> {
        let pairs = Vec::<(K, V)>::read_from(input)?;
        let rises = pairs.windows(2).all(|pair| pair[0].0 < pair[1].0);
        rises.then(|| pairs.into_iter().collect())
    }
}

impl<T: WireField + Ord> WireField for BTreeSet<T> {
    fn write_to(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        self.iter().for_each(|value| value.write_to(out));
    }

    /// Requires strictly ascending values, so that a set has one encoding.
    fn read_from(input: &mut Bytes) -> Option<Self> {
        let values = Vec::<T>::read_from(input)?;
        let ascends = values.is_sorted_by(|a, b| a < b);
        ascends.then(|| values.into_iter().collect())
    }
}

impl<T: WireField> WireField for Arc<T> {
    const MIN_ENCODED_LEN: usize = T::MIN_ENCODED_LEN;

    fn write_to(&self, out: &mut BytesMut) {
        T::write_to(self, out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        T::read_from(input).map(Arc::new)
    }
}

/// Implements `WireField` for structs, given each one's minimum encoded size and its fields in wire
/// order.
macro_rules! fields {
    ($($of:ident $least:literal { $($field:ident),* })*) => {
        $(impl WireField for $of {
            const MIN_ENCODED_LEN: usize = $least;

            fn write_to(&self, out: &mut BytesMut) {
                $(self.$field.write_to(out);)*
            }

            fn read_from(input: &mut Bytes) -> Option<Self> {
                Some(Self { $($field: WireField::read_from(input)?),* })
            }
        }

        #[cfg(test)]
        impl crate::slots::samples::ArbitraryValue for $of {
            fn arbitrary_strategy() -> proptest::prelude::BoxedStrategy<Self> {
                use proptest::prelude::Strategy as _;
                $(let $field = crate::slots::samples::ArbitraryValue::arbitrary_strategy();)*
                ($($field,)*).prop_map(|($($field,)*)| Self { $($field),* }).boxed()
            }
        })*
    };
}

/// Implements `WireField` for enums: a kind byte, then the variant's fields.
macro_rules! kinds {
    ($($of:ident { $($kind:literal => $name:ident { $($field:ident),* },)* })*) => {
        $(impl $of {
            /// Decodes a variant. Returns `None` for an unknown kind, and `Some(None)` for
            /// malformed fields.
            fn take_kind(kind: u8, input: &mut Bytes) -> Option<Option<Self>> {
                match kind {
                    $($kind => {
                        let take = |_input: &mut Bytes| {
                            $(let $field = WireField::read_from(_input)?;)*
                            Some(Self::$name { $($field),* })
                        };
                        Some(take(input))
                    })*
                    _ => None,
                }
            }
        }

        impl WireField for $of {
            fn write_to(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$name { $($field),* } => {
                        out.put_u8($kind);
                        $($field.write_to(out);)*
                    })*
                }
            }

            fn read_from(input: &mut Bytes) -> Option<Self> {
                let kind = u8::read_from(input)?;
                Self::take_kind(kind, input)?
            }
        }

        #[cfg(test)]
        impl crate::slots::samples::ArbitraryValue for $of {
            fn arbitrary_strategy() -> proptest::prelude::BoxedStrategy<Self> {
                use proptest::prelude::{Just, Strategy as _};
                let kinds = [$({
                    $(let $field = crate::slots::samples::ArbitraryValue::arbitrary_strategy();)*
                    let fields = (Just(()), $($field,)*);
                    fields.prop_map(|((), $($field,)*)| Self::$name { $($field),* }).boxed()
                },)*];
                proptest::strategy::Union::new(kinds).boxed()
            }
        })*
    };
}
pub(super) use kinds;

fields! {
    Position 24 { epoch, seq }
    Deletion 41 { up_to, cutoff_ms, is_whole_room, expires_ms }
    ReplicaAssignment 20 { epoch, replica_set }
    LogSnapshot 32 { epoch_chain, end_seq, payloads_above_seq, entries, trim_watermarks, recovery_records }
    SnapshotCursor 13 { payloads_above_seq, last_transferred_item }
    RecoveryRecord 42 { owning_connection, version, room_positions, previous_session_offset, disconnected_at_ms, opaque_session_data }
    StoredRecoveryRecord 50 { record, last_write_seq }
    Entry 38 { position, appended_at_ms, body }
    EventDiff 32 { after_seq, up_to_seq, exact_above_seq, missing, trimmed_seqs }
    EventInventory 24 { after_seq, up_to_seq, event_seqs, trim_watermarks }
    SealedLogReport 30 { assignment, epoch_chain, end_seq, complete_above_seq, may_be_rolled_back, quorum_basis }
    AgreedRoster 28 { id, cluster_created_at_ms, voters, epoch_counter_floor }
    RosterPaxosPromise 17 { accepted_proposal, voters, replica_assignments, highest_epoch_counter }
    HeldSlotsReport 20 { roster_id, cluster_size, held_slots }
    Ping 17 { sent_at_ms, sent_count, is_bulk }
    HeldSlot 19 { slot, epoch, follower, quorum_committed }
}

kinds! {
    EntryBody {
        0 => Event { room, emit_id, payload },
        1 => RecoveryRecordChange { private_session_id, record },
    }
    SnapshotItemKey {
        0 => LogEntry { seq },
        1 => RoomTrimWatermark { room },
        2 => RecoveryRecord { private_session_id },
    }
}

impl WireField for NodeId {
    const MIN_ENCODED_LEN: usize = 8;

    fn write_to(&self, out: &mut BytesMut) {
        UnboundedU64(self.0).write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        UnboundedU64::read_from(input).map(|name| Self(name.0))
    }
}

impl WireField for EpochId {
    const MIN_ENCODED_LEN: usize = 16;

    fn write_to(&self, out: &mut BytesMut) {
        self.counter.write_to(out);
        UnboundedU64(self.random_tiebreaker).write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        let (counter, UnboundedU64(random_tiebreaker)) = WireField::read_from(input)?;
        Some(Self {
            counter,
            random_tiebreaker,
        })
    }
}

impl WireField for RosterId {
    const MIN_ENCODED_LEN: usize = 8;

    fn write_to(&self, out: &mut BytesMut) {
        (self.random_cluster_id, self.version).write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        let (random_cluster_id, version) = WireField::read_from(input)?;
        (random_cluster_id < Self::CLUSTER_ID_LIMIT).then_some(Self {
            random_cluster_id,
            version,
        })
    }
}

/// Marks a [`QuorumBasis`] as agreed. A version without agreed rosters reads the number as the
/// cluster size and finds no quorum for it, so it cannot quorum-commit an epoch without the voters.
const AGREED_ROSTER_FLAG: u64 = 1 << 61;

impl WireField for QuorumBasis {
    const MIN_ENCODED_LEN: usize = 8;

    fn write_to(&self, out: &mut BytesMut) {
        out.put_u64(match *self {
            Self::Provisional(size) => size,
            Self::Agreed(id) => {
                AGREED_ROSTER_FLAG | (u64::from(id.random_cluster_id) << 32) | u64::from(id.version)
            }
        });
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        let number = u64::read_from(input)?;
        let Some(id) = number.checked_sub(AGREED_ROSTER_FLAG) else {
            return Some(Self::Provisional(number));
        };
        let (random_cluster_id, version) = ((id >> 32) as u32, id as u32);
        (random_cluster_id < RosterId::CLUSTER_ID_LIMIT).then_some(Self::Agreed(RosterId {
            random_cluster_id,
            version,
        }))
    }
}

impl WireField for RecoveryRecordOwner {
    fn write_to(&self, out: &mut BytesMut) {
        self.node.write_to(out);
        UnboundedU64(self.boot_number).write_to(out);
        UnboundedU64(self.connection_id).write_to(out);
    }

    fn read_from(input: &mut Bytes) -> Option<Self> {
        let (node, UnboundedU64(boot_number), UnboundedU64(connection_id)) =
            WireField::read_from(input)?;
        Some(Self {
            node,
            boot_number,
            connection_id,
        })
    }
}

impl WireField for EpochChain {
    fn write_to(&self, out: &mut BytesMut) {
        self.0.write_to(out);
    }

    /// Requires ascending epochs whose start numbers are at least 1 and never decrease. All chain
    /// arithmetic relies on that.
    fn read_from(input: &mut Bytes) -> Option<Self> {
        let epochs = Vec::<(EpochId, u64)>::read_from(input)?;
        let rises = |pair: &[(EpochId, u64)]| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1;
        let valid = epochs.first().is_none_or(|first| first.1 > 0);
        (valid && epochs.windows(2).all(rises)).then_some(Self(epochs))
    }
}
