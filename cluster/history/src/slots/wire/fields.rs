//! Encoding of each type of field.
//!
//! `fields!` and `kinds!` name the fields of structures and of enumerations once: for both directions,
//! and for tests, which try arbitrary values of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::slots::ids::MAX_SEQ;
use crate::slots::message::{HeldSlot, HoldingsReport, RosterPromise};
use crate::slots::{
    After, AgreedRoster, Basis, Body, Chain, Eid, Entry, Home, KeptRecord, NodeId, Position,
    QuorumBasis, Record, Reign, Rest, RosterId, Sealed,
};

/// What is still to be read.
pub(in crate::slots) struct Input(pub(in crate::slots) Bytes);

/// Something that can be written and read again.
pub(in crate::slots) trait Field: Sized {
    /// The bytes that each takes at least.
    const LEAST: usize = 1;

    fn put(&self, out: &mut BytesMut);
    fn take(input: &mut Input) -> Option<Self>;
}

impl Field for u8 {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(*self);
    }

    fn take(input: &mut Input) -> Option<Self> {
        input.0.try_get_u8().ok()
    }
}

impl Field for u32 {
    const LEAST: usize = 4;

    fn put(&self, out: &mut BytesMut) {
        out.put_u32(*self);
    }

    fn take(input: &mut Input) -> Option<Self> {
        input.0.try_get_u32().ok()
    }
}

impl Field for u64 {
    const LEAST: usize = 8;

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(*self);
    }

    /// Something that is counted, so that sums cannot overflow.
    fn take(input: &mut Input) -> Option<Self> {
        let number = input.0.try_get_u64().ok()?;
        (number <= MAX_SEQ).then_some(number)
    }
}

/// A number that is only compared.
struct Name(u64);

impl Field for Name {
    const LEAST: usize = 8;

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.0);
    }

    fn take(input: &mut Input) -> Option<Self> {
        input.0.try_get_u64().ok().map(Self)
    }
}

impl Field for bool {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8((*self).into());
    }

    fn take(input: &mut Input) -> Option<Self> {
        match u8::take(input)? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }
}

impl Field for Bytes {
    const LEAST: usize = 4;

    fn put(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        out.put_slice(self);
    }

    fn take(input: &mut Input) -> Option<Self> {
        let length = input.0.try_get_u32().ok()? as usize;
        (length <= input.0.len()).then(|| input.0.split_to(length))
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(input: &mut Input) -> Option<Self> {
        match bool::take(input)? {
            true => T::take(input).map(Some),
            false => Some(None),
        }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        self.iter().for_each(|value| value.put(out));
    }

    /// A count that the rest has no room for is refused before anything is allocated.
    fn take(input: &mut Input) -> Option<Self> {
        let count = input.0.try_get_u32().ok()? as usize;
        if count > input.0.len() / T::LEAST {
            return None;
        }
        (0..count).map(|_| T::take(input)).collect()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    const LEAST: usize = A::LEAST + B::LEAST;

    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        Some((A::take(input)?, B::take(input)?))
    }
}

impl<A: Field, B: Field, C: Field> Field for (A, B, C) {
    const LEAST: usize = A::LEAST + B::LEAST + C::LEAST;

    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        Some((A::take(input)?, B::take(input)?, C::take(input)?))
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    /// Keys rise: there is one way to write a map.
    fn take(input: &mut Input) -> Option<Self> {
        let pairs = Vec::<(K, V)>::take(input)?;
        let rises = pairs.windows(2).all(|pair| pair[0].0 < pair[1].0);
        rises.then(|| pairs.into_iter().collect())
    }
}

impl<T: Field + Ord> Field for BTreeSet<T> {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32(self.len() as u32);
        self.iter().for_each(|value| value.put(out));
    }

    /// Values ascend, so that a set has one encoding.
    fn take(input: &mut Input) -> Option<Self> {
        let values = Vec::<T>::take(input)?;
        let ascends = values.is_sorted_by(|a, b| a < b);
        ascends.then(|| values.into_iter().collect())
    }
}

impl<T: Field> Field for Arc<T> {
    const LEAST: usize = T::LEAST;

    fn put(&self, out: &mut BytesMut) {
        T::put(self, out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        T::take(input).map(Arc::new)
    }
}

/// Structures whose fields follow one another, and the bytes that they take at least.
macro_rules! fields {
    ($($of:ident $least:literal { $($field:ident),* })*) => {
        $(impl Field for $of {
            const LEAST: usize = $least;

            fn put(&self, out: &mut BytesMut) {
                $(self.$field.put(out);)*
            }

            fn take(input: &mut Input) -> Option<Self> {
                Some(Self { $($field: Field::take(input)?),* })
            }
        }

        #[cfg(test)]
        impl crate::slots::samples::Sample for $of {
            fn sample() -> proptest::prelude::BoxedStrategy<Self> {
                use proptest::prelude::Strategy as _;
                $(let $field = crate::slots::samples::Sample::sample();)*
                ($($field,)*).prop_map(|($($field,)*)| Self { $($field),* }).boxed()
            }
        })*
    };
}

/// Enumerations: a byte for the kind, then the fields of that.
macro_rules! kinds {
    ($($of:ident { $($kind:literal => $name:ident { $($field:ident),* },)* })*) => {
        $(impl $of {
            /// None if the kind is not known, some of none if the rest is not it.
            fn take_kind(kind: u8, input: &mut Input) -> Option<Option<Self>> {
                match kind {
                    $($kind => {
                        let take = |_input: &mut Input| {
                            $(let $field = Field::take(_input)?;)*
                            Some(Self::$name { $($field),* })
                        };
                        Some(take(input))
                    })*
                    _ => None,
                }
            }
        }

        impl Field for $of {
            fn put(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$name { $($field),* } => {
                        out.put_u8($kind);
                        $($field.put(out);)*
                    })*
                }
            }

            fn take(input: &mut Input) -> Option<Self> {
                let kind = u8::take(input)?;
                Self::take_kind(kind, input)?
            }
        }

        #[cfg(test)]
        impl crate::slots::samples::Sample for $of {
            fn sample() -> proptest::prelude::BoxedStrategy<Self> {
                use proptest::prelude::{Just, Strategy as _};
                let kinds = [$({
                    $(let $field = crate::slots::samples::Sample::sample();)*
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
    Position 24 { eid, seq }
    Reign 20 { eid, copies }
    Basis 32 { chain, end, low, entries, marks, records }
    Rest 13 { low, after }
    Record 42 { home, change, rooms, stale, gone_ms, data }
    KeptRecord 50 { record, seq }
    Entry 38 { position, at_ms, body }
    Sealed 30 { record, chain, end, from, suspect, basis }
    AgreedRoster 28 { id, founded_at_ms, voters, epoch_floor }
    RosterPromise 17 { accepted, counted, reigns, highest_epoch }
    HoldingsReport 20 { roster, size, slots }
    HeldSlot 19 { slot, eid, follower, kept }
}

kinds! {
    Body {
        0 => Event { room, id, payload },
        1 => Record { pid, record },
    }
    After {
        0 => Entry { seq },
        1 => Mark { room },
        2 => Record { pid },
    }
}

impl Field for NodeId {
    const LEAST: usize = 8;

    fn put(&self, out: &mut BytesMut) {
        Name(self.0).put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        Name::take(input).map(|name| Self(name.0))
    }
}

impl Field for Eid {
    const LEAST: usize = 16;

    fn put(&self, out: &mut BytesMut) {
        self.counter.put(out);
        Name(self.random).put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        let (counter, Name(random)) = Field::take(input)?;
        Some(Self { counter, random })
    }
}

impl Field for RosterId {
    const LEAST: usize = 8;

    fn put(&self, out: &mut BytesMut) {
        (self.lineage, self.version).put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        let (lineage, version) = Field::take(input)?;
        (lineage < Self::LINEAGES).then_some(Self { lineage, version })
    }
}

/// Marks a [`QuorumBasis`] as agreed. A version without agreed rosters reads the number as the size
/// of the cluster, finds no quorum for it, and so keeps no epoch behind the voters' backs.
const AGREED: u64 = 1 << 61;

impl Field for QuorumBasis {
    const LEAST: usize = 8;

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(match *self {
            Self::Provisional(size) => size,
            Self::Agreed(id) => AGREED | (u64::from(id.lineage) << 32) | u64::from(id.version),
        });
    }

    fn take(input: &mut Input) -> Option<Self> {
        let number = u64::take(input)?;
        let Some(id) = number.checked_sub(AGREED) else {
            return Some(Self::Provisional(number));
        };
        let (lineage, version) = ((id >> 32) as u32, id as u32);
        (lineage < RosterId::LINEAGES).then_some(Self::Agreed(RosterId { lineage, version }))
    }
}

impl Field for Home {
    fn put(&self, out: &mut BytesMut) {
        self.node.put(out);
        Name(self.boot).put(out);
        Name(self.connection).put(out);
    }

    fn take(input: &mut Input) -> Option<Self> {
        let (node, Name(boot), Name(connection)) = Field::take(input)?;
        Some(Self {
            node,
            boot,
            connection,
        })
    }
}

impl Field for Chain {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
    }

    /// Epochs and their starts rise, and start at 1: whatever is worked out from a chain relies on
    /// it.
    fn take(input: &mut Input) -> Option<Self> {
        let epochs = Vec::<(Eid, u64)>::take(input)?;
        let rises = |pair: &[(Eid, u64)]| pair[0].0 < pair[1].0 && pair[0].1 <= pair[1].1;
        let valid = epochs.first().is_none_or(|first| first.1 > 0);
        (valid && epochs.windows(2).all(rises)).then_some(Self(epochs))
    }
}
