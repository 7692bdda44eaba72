//! The storage format of slots.
//!
//! A slot's log is stored as rows: entries keyed by slot and sequence number, and other state under
//! byte keys. The writes of one or more actions become one [`RowChanges`], which is stored
//! atomically. The promises and assignments of all slots form one [`PromiseTable`], which is
//! rewritten and fsynced as a whole. The membership is a single value too.
//!
//! Every value starts with a format version, so that a newer format can be distinguished from
//! corruption. The rest uses the wire encoding, so changing how a field is sent requires a new
//! version here.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::ids::MAX_SEQ;
use super::wire::WireField;
use super::{Entry, EpochAssignment, EpochId, LogWrite, Membership, Position, SlotNo, StoredSlot};

/// First byte of every value. Version 1 predates clustering.
const FORMAT_VERSION: u8 = 2;

/// First bytes of the state keys. The second byte of a key is the slot.
const KEY_CHAIN: u8 = b'c';
const KEY_END_SEQ: u8 = b'e';
const KEY_COMPLETE_ABOVE: u8 = b'f';
const KEY_WATERMARK: u8 = b'm';
const KEY_RECORD: u8 = b'r';
const KEY_SUSPECT: u8 = b's';
const KEY_UNCONFIRMED: u8 = b'u';

/// Number of slots: one for each value of `SlotNo`.
const SLOT_COUNT: usize = SlotNo::MAX as usize + 1;

/// Row changes to store atomically. Only the last change of each row is retained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowChanges {
    /// Entry rows by slot and sequence number. `None` removes the row.
    pub entries: BTreeMap<(SlotNo, u64), Option<Vec<u8>>>,
    /// State rows by key. `None` removes the row.
    pub state: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl RowChanges {
    /// Adds the writes of an [`super::Action::StoreLog`], overriding earlier changes of the same
    /// rows.
    pub(crate) fn add(&mut self, slot: SlotNo, writes: &[LogWrite]) {
        for write in writes {
            match write {
                LogWrite::PutEntry(entry) => {
                    let row = (
                        entry.position.epoch,
                        (entry.appended_at_ms, entry.body.clone()),
                    );
                    let key = (slot, entry.position.seq);
                    self.entries.insert(key, Some(encode(&row)));
                }
                LogWrite::RemoveEntry(seq) => drop(self.entries.insert((slot, *seq), None)),
                LogWrite::Chain(chain) => self.set(KEY_CHAIN, slot, &[], Some(encode(chain))),
                LogWrite::CompleteAbove(from) => {
                    self.set(KEY_COMPLETE_ABOVE, slot, &[], Some(encode(from)))
                }
                LogWrite::EndSeq(end) => self.set(KEY_END_SEQ, slot, &[], Some(encode(end))),
                LogWrite::Watermark(room, watermark) => {
                    self.set(
                        KEY_WATERMARK,
                        slot,
                        room,
                        (*watermark > 0).then(|| encode(watermark)),
                    );
                }
                LogWrite::Record(pid, stored) => {
                    self.set(KEY_RECORD, slot, pid, stored.as_ref().map(encode));
                }
                LogWrite::Suspect(suspect) => {
                    self.set(KEY_SUSPECT, slot, &[], suspect.then(|| encode(suspect)));
                }
                LogWrite::Unconfirmed(room, epoch, seq) => {
                    let name = encode(&(room.clone(), *epoch));
                    self.set(KEY_UNCONFIRMED, slot, &name, seq.as_ref().map(encode));
                }
            }
        }
    }

    fn set(&mut self, kind: u8, slot: SlotNo, name: &[u8], value: Option<Vec<u8>>) {
        let key = [&[kind, slot], name].concat();
        self.state.insert(key, value);
    }

    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.state.is_empty()
    }
}

/// The promise and the latest epoch assignment of every slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromiseTable(Vec<(EpochId, Option<EpochAssignment>)>);

impl Default for PromiseTable {
    fn default() -> Self {
        Self(vec![(EpochId::default(), None); SLOT_COUNT])
    }
}

impl PromiseTable {
    /// Builds the table from loaded slots.
    pub(crate) fn from_stored(stored: &[StoredSlot]) -> Self {
        let mut table = Self::default();
        for (slot, slot_rows) in table.0.iter_mut().zip(stored) {
            *slot = (slot_rows.promise, slot_rows.assignment.clone());
        }
        table
    }

    /// Applies an [`super::Action::SyncPromise`].
    pub(crate) fn set(
        &mut self,
        slot: SlotNo,
        promise: EpochId,
        assignment: Option<EpochAssignment>,
    ) {
        self.0[usize::from(slot)] = (promise, assignment);
    }

    /// Encodes the table for storage.
    pub fn encode(&self) -> Vec<u8> {
        encode(&self.0)
    }

    /// Decodes a stored table.
    pub fn decode(bytes: &[u8]) -> Result<Self, CorruptRowError> {
        let table = decode(bytes.to_vec())
            .map_err(|cause| CorruptRowError::new(RowId::PromiseTable, cause))?;
        match Self(table) {
            table if table.0.len() == SLOT_COUNT => Ok(table),
            _ => Err(CorruptRowError::new(
                RowId::PromiseTable,
                Corruption::Malformed,
            )),
        }
    }
}

/// Encodes the membership: the voters and the forgotten ids, then the state of the agreement.
pub fn encode_membership(membership: &Membership) -> Vec<u8> {
    let it = membership.clone();
    encode(&(
        it.voters,
        it.forgotten,
        (it.agreed, it.promised, it.accepted),
    ))
}

/// Decodes the membership. Versions without agreed rosters wrote only the two sets of ids.
pub fn decode_membership(bytes: &[u8]) -> Result<Membership, CorruptRowError> {
    let decoded = decode(bytes.to_vec()).or_else(|_| {
        let (counted, forgotten) = decode(bytes.to_vec())?;
        Ok((counted, forgotten, Default::default()))
    });
    let (voters, forgotten, (agreed, promised, accepted)) =
        decoded.map_err(|cause| CorruptRowError::new(RowId::Roster, cause))?;
    Ok(Membership {
        voters,
        forgotten,
        agreed,
        promised,
        accepted,
    })
}

/// Decodes all slots from their entry rows, their state rows and the promise table.
///
/// Any corrupt row fails the whole load. The node may then start only with a new id and an empty
/// store, since it cannot honour promises that it cannot read.
pub fn load(
    entries: impl IntoIterator<Item = (SlotNo, u64, Vec<u8>)>,
    state: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
    table: Option<&[u8]>,
) -> Result<Vec<StoredSlot>, CorruptRowError> {
    let mut slots = vec![StoredSlot::default(); SLOT_COUNT];
    for (slot, seq, row) in entries {
        let corrupt = |cause| CorruptRowError::new(RowId::Entry { slot, seq }, cause);
        let entry = decode_entry(seq, row).map_err(corrupt)?;
        let log = &mut slots[usize::from(slot)].log;
        log.entries.insert(seq, Arc::new(entry));
    }
    for (key, value) in state {
        load_state_row(&mut slots, &key, value)
            .map_err(|cause| CorruptRowError::new(RowId::State(key), cause))?;
    }
    match table.map(PromiseTable::decode).transpose()? {
        Some(table) => {
            for (slot, (promise, assignment)) in slots.iter_mut().zip(table.0) {
                (slot.promise, slot.assignment) = (promise, assignment);
            }
        }
        // A promise is always stored before any row.
        None if slots.iter().any(|slot| *slot != StoredSlot::default()) => {
            return Err(CorruptRowError::new(
                RowId::PromiseTable,
                Corruption::Missing,
            ));
        }
        None => {}
    }
    Ok(slots)
}

fn decode_entry(seq: u64, row: Vec<u8>) -> Result<Entry, Corruption> {
    let (epoch, (appended_at_ms, body)) = decode(row)?;
    if seq > MAX_SEQ {
        return Err(Corruption::Malformed);
    }
    let position = Position { epoch, seq };
    Ok(Entry {
        position,
        appended_at_ms,
        body,
    })
}

fn load_state_row(slots: &mut [StoredSlot], key: &[u8], value: Vec<u8>) -> Result<(), Corruption> {
    let [kind, slot, name @ ..] = key else {
        return Err(Corruption::Malformed);
    };
    let log = &mut slots[usize::from(*slot)].log;
    let name_bytes = Bytes::copy_from_slice(name);
    match (*kind, name) {
        (KEY_CHAIN, []) => log.chain = decode(value)?,
        (KEY_COMPLETE_ABOVE, []) => log.complete_above = sequence_number(value)?,
        (KEY_END_SEQ, []) => log.end_seq = sequence_number(value)?,
        (KEY_SUSPECT, []) => log.suspect = decode(value)?,
        (KEY_WATERMARK, _) => drop(log.watermarks.insert(name_bytes, sequence_number(value)?)),
        (KEY_RECORD, _) => drop(log.records.insert(name_bytes, decode(value)?)),
        (KEY_UNCONFIRMED, _) => {
            let name = decode(name.to_vec())?;
            log.unconfirmed.insert(name, sequence_number(value)?);
        }
        _ => return Err(Corruption::Malformed),
    }
    Ok(())
}

fn sequence_number(value: Vec<u8>) -> Result<u64, Corruption> {
    decode(value).and_then(|sequence_number| {
        (sequence_number <= MAX_SEQ)
            .then_some(sequence_number)
            .ok_or(Corruption::Malformed)
    })
}

fn encode<T: WireField>(value: &T) -> Vec<u8> {
    let mut row = BytesMut::with_capacity(64);
    row.put_u8(FORMAT_VERSION);
    value.write_to(&mut row);
    row.into()
}

fn decode<T: WireField>(row: Vec<u8>) -> Result<T, Corruption> {
    let mut input = Bytes::from(row);
    match u8::read_from(&mut input) {
        Some(FORMAT_VERSION) => {}
        Some(other) => return Err(Corruption::UnknownVersion(other)),
        None => return Err(Corruption::Malformed),
    }
    let value = T::read_from(&mut input).filter(|_| input.is_empty());
    value.ok_or(Corruption::Malformed)
}

/// Error for stored data that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{row} {cause}")]
pub struct CorruptRowError {
    /// The affected row.
    pub row: RowId,
    /// The kind of corruption.
    pub cause: Corruption,
}

impl CorruptRowError {
    fn new(row: RowId, cause: Corruption) -> Self {
        Self { row, cause }
    }
}

/// Identifies a stored row or value in an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowId {
    /// A log entry.
    Entry {
        /// Slot of the entry.
        slot: SlotNo,
        /// Sequence number of the entry.
        seq: u64,
    },
    /// The state row with this key.
    State(Vec<u8>),
    /// The promise table.
    PromiseTable,
    /// The membership.
    Roster,
}

impl fmt::Display for RowId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry { slot, seq } => write!(f, "entry {seq} of slot {slot}"),
            // Omit the rest of the key, which may be a secret pid.
            Self::State(key) => match key[..] {
                [kind, slot, ..] => write!(f, "state {:?} of slot {slot}", char::from(kind)),
                _ => write!(f, "state with a key of {} bytes", key.len()),
            },
            Self::PromiseTable => write!(f, "the promise table"),
            Self::Roster => write!(f, "the roster"),
        }
    }
}

/// Reason why a stored row cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// The row has a format version that this build does not support.
    #[error("has format version {0}, but this build supports only {FORMAT_VERSION}")]
    UnknownVersion(u8),
    /// The row is truncated, too long, or has an invalid value.
    #[error("is corrupt")]
    Malformed,
    /// The row is absent although other rows depend on it.
    #[error("is missing")]
    Missing,
}

#[cfg(test)]
pub(crate) mod memory;
#[cfg(test)]
mod tests;
