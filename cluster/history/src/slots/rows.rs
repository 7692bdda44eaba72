//! The storage format of slots.
//!
//! A slot's log is stored as rows: events keyed by slot and sequence number, and other state under
//! byte keys. The writes of one or more actions become one [`RowChanges`], which is stored
//! atomically. The promises and assignments of all slots form one [`EpochPromiseTable`], which is
//! rewritten and fsynced as a whole. The membership is a single value too.
//!
//! Every value starts with a format version, so that a newer format can be distinguished from
//! corruption. The rest uses the wire encoding, so changing how a field is sent requires a new
//! version here.

mod entry_row;
mod payload_pool;
mod record_row;
mod row_bytes;

use std::collections::BTreeMap;
use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use triomphe::Arc;

use super::ids::MAX_SEQ;
use super::wire::WireField;
use super::{EpochId, LogWrite, Membership, ReplicaAssignment, Room, SlotNo, StoredSlot};
pub(super) use entry_row::EventView;
pub(crate) use entry_row::NumberedRow;
pub use entry_row::{EntryRow, room_of_payload};
pub(super) use payload_pool::PayloadPool;
pub(super) use record_row::{RecordClient, RecordRow};

/// First byte of every value. Version 1 predates clustering.
const FORMAT_VERSION: u8 = 2;

/// First bytes of the state keys. The second byte of a key is the slot.
const EPOCH_CHAIN_KEY_PREFIX: u8 = b'c';
const END_SEQ_KEY_PREFIX: u8 = b'e';
const COMPLETE_ABOVE_SEQ_KEY_PREFIX: u8 = b'f';
const TRIM_WATERMARK_KEY_PREFIX: u8 = b'm';
const RECOVERY_RECORD_KEY_PREFIX: u8 = b'r';
const SUSPECT_LOG_KEY_PREFIX: u8 = b's';
const UNCONFIRMED_EVENT_KEY_PREFIX: u8 = b'u';

/// Number of slots: one for each value of `SlotNo`.
const SLOT_COUNT: usize = SlotNo::MAX as usize + 1;

/// Row changes to store atomically. Only the last change of each row is retained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowChanges {
    /// Entry rows by slot and sequence number. `None` removes the row.
    pub entry_rows: BTreeMap<(SlotNo, u64), Option<EntryRow>>,
    /// State rows by key. `None` removes the row.
    pub state_rows: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Rooms whose replaced and removed events the store must then erase from its files.
    pub rooms_to_erase: Vec<Room>,
}

impl RowChanges {
    /// Adds the writes of an [`super::Action::StoreLogWrites`], overriding earlier changes of the
    /// same rows.
    pub(crate) fn add_log_writes(&mut self, slot: SlotNo, writes: &[LogWrite]) {
        for write in writes {
            match write {
                LogWrite::PutEvent(NumberedRow { seq, row }) => {
                    self.entry_rows.insert((slot, *seq), Some(row.clone()));
                }
                LogWrite::AppendRecordChange(NumberedRow { seq, row }, record) => {
                    if let Some((pid, _)) = row.record_change() {
                        let record = record.as_ref().map(RecordRow::to_stored);
                        self.set_state_row(RECOVERY_RECORD_KEY_PREFIX, slot, pid, record);
                    }
                    self.set_state_row(END_SEQ_KEY_PREFIX, slot, &[], Some(encode_row_value(seq)));
                }
                LogWrite::EraseDeadEvents(room) => self.rooms_to_erase.push(room.clone()),
                LogWrite::RemoveEntry(seq) => drop(self.entry_rows.insert((slot, *seq), None)),
                LogWrite::SetEpochChain(chain) => self.set_state_row(
                    EPOCH_CHAIN_KEY_PREFIX,
                    slot,
                    &[],
                    Some(encode_row_value(chain)),
                ),
                LogWrite::SetCompleteAboveSeq(from) => self.set_state_row(
                    COMPLETE_ABOVE_SEQ_KEY_PREFIX,
                    slot,
                    &[],
                    Some(encode_row_value(from)),
                ),
                LogWrite::SetEndSeq(end) => {
                    self.set_state_row(END_SEQ_KEY_PREFIX, slot, &[], Some(encode_row_value(end)))
                }
                LogWrite::SetTrimWatermark(room, watermark) => {
                    self.set_state_row(
                        TRIM_WATERMARK_KEY_PREFIX,
                        slot,
                        room,
                        (*watermark > 0).then(|| encode_row_value(watermark)),
                    );
                }
                LogWrite::SetRecoveryRecord(pid, stored) => {
                    self.set_state_row(
                        RECOVERY_RECORD_KEY_PREFIX,
                        slot,
                        pid,
                        stored.as_ref().map(encode_row_value),
                    );
                }
                LogWrite::SetMayHaveLostEntries(suspect) => {
                    self.set_state_row(
                        SUSPECT_LOG_KEY_PREFIX,
                        slot,
                        &[],
                        suspect.then(|| encode_row_value(suspect)),
                    );
                }
                LogWrite::SetUnconfirmedEvent(room, epoch, seq) => {
                    let name = encode_row_value(&(room.clone(), *epoch));
                    self.set_state_row(
                        UNCONFIRMED_EVENT_KEY_PREFIX,
                        slot,
                        &name,
                        seq.as_ref().map(encode_row_value),
                    );
                }
            }
        }
    }

    fn set_state_row(&mut self, kind: u8, slot: SlotNo, name: &[u8], value: Option<Vec<u8>>) {
        let key = [&[kind, slot], name].concat();
        self.state_rows.insert(key, value);
    }

    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.entry_rows.is_empty() && self.state_rows.is_empty() && self.rooms_to_erase.is_empty()
    }
}

/// The promise and the latest epoch assignment of every slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochPromiseTable(Vec<(EpochId, Option<ReplicaAssignment>)>);

impl Default for EpochPromiseTable {
    fn default() -> Self {
        Self(vec![(EpochId::default(), None); SLOT_COUNT])
    }
}

impl EpochPromiseTable {
    /// Builds the table from loaded slots.
    pub(crate) fn from_stored_slots(stored: &[StoredSlot]) -> Self {
        let mut table = Self::default();
        for (slot, slot_rows) in table.0.iter_mut().zip(stored) {
            *slot = (
                slot_rows.promised_epoch,
                slot_rows.replica_assignment.clone(),
            );
        }
        table
    }

    /// Applies an [`super::Action::FsyncEpochPromise`].
    pub(crate) fn set_slot_promise(
        &mut self,
        slot: SlotNo,
        promise: EpochId,
        assignment: Option<ReplicaAssignment>,
    ) {
        self.0[usize::from(slot)] = (promise, assignment);
    }

    pub(crate) fn has_slot_promise(
        &self,
        slot: SlotNo,
        promise: EpochId,
        assignment: Option<&ReplicaAssignment>,
    ) -> bool {
        let (own_promise, own_assignment) = &self.0[usize::from(slot)];
        *own_promise == promise && own_assignment.as_ref() == assignment
    }

    /// Encodes the table for storage.
    pub fn encode(&self) -> Vec<u8> {
        encode_row_value(&self.0)
    }

    /// Decodes a stored table.
    pub fn decode(bytes: &[u8]) -> Result<Self, CorruptRowError> {
        let table = decode_row_value(bytes.to_vec())
            .map_err(|cause| CorruptRowError::new(RowId::PromiseTable, cause))?;
        match Self(table) {
            table if table.0.len() == SLOT_COUNT => Ok(table),
            _ => Err(CorruptRowError::new(
                RowId::PromiseTable,
                CorruptionKind::Malformed,
            )),
        }
    }
}

/// Encodes the membership: the voters and the forgotten ids, then the state of the agreement.
pub fn encode_membership(membership: &Membership) -> Vec<u8> {
    let it = membership.clone();
    encode_row_value(&(
        it.voters,
        it.forgotten_nodes,
        (it.agreed_roster, it.promised_ballot, it.accepted_proposal),
    ))
}

/// Decodes the membership. Versions without agreed rosters wrote only the two sets of ids.
pub fn decode_membership(bytes: &[u8]) -> Result<Membership, CorruptRowError> {
    let decoded = decode_row_value(bytes.to_vec()).or_else(|_| {
        let (counted, forgotten) = decode_row_value(bytes.to_vec())?;
        Ok((counted, forgotten, Default::default()))
    });
    let (voters, forgotten_nodes, (agreed_roster, promised_ballot, accepted_proposal)) =
        decoded.map_err(|cause| CorruptRowError::new(RowId::Membership, cause))?;
    Ok(Membership {
        voters,
        forgotten_nodes,
        agreed_roster,
        promised_ballot,
        accepted_proposal,
    })
}

/// Returns the key of the row with the sequence number above which a slot's log is complete.
pub fn complete_above_key(slot: SlotNo) -> Vec<u8> {
    vec![COMPLETE_ABOVE_SEQ_KEY_PREFIX, slot]
}

/// Returns the value of that row once the entries up to `seq` are removed. A corrupt row stays.
pub fn raise_complete_above(row: Option<Vec<u8>>, seq: u64) -> Vec<u8> {
    row.filter(|row| !decode_sequence_number(row.clone()).is_ok_and(|stored| stored < seq))
        .unwrap_or_else(|| encode_row_value(&seq))
}

/// Decodes all slots from their entry rows, their state rows and the promise table.
///
/// Any corrupt row fails the whole load. The node may then start only with a new id and an empty
/// store, since it cannot honour promises that it cannot read.
pub fn load_slots(
    entries: impl IntoIterator<Item = (SlotNo, u64, Arc<[u8]>)>,
    state: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>,
    table: Option<&[u8]>,
) -> Result<Vec<StoredSlot>, CorruptRowError> {
    let mut slots = vec![StoredSlot::default(); SLOT_COUNT];
    for (slot, seq, row) in entries {
        let corrupt = |cause| CorruptRowError::new(RowId::Entry { slot, seq }, cause);
        if seq > MAX_SEQ {
            return Err(corrupt(CorruptionKind::Malformed));
        }
        let row = EntryRow::from_stored(row).map_err(corrupt)?;
        slots[usize::from(slot)].log.entries.insert(seq, row);
    }
    for (key, value) in state {
        load_state_row(&mut slots, &key, value)
            .map_err(|cause| CorruptRowError::new(RowId::StateRow(key), cause))?;
    }
    match table.map(EpochPromiseTable::decode).transpose()? {
        Some(table) => {
            for (slot, (promise, assignment)) in slots.iter_mut().zip(table.0) {
                (slot.promised_epoch, slot.replica_assignment) = (promise, assignment);
            }
        }
        // A promise is always stored before any row.
        None if slots.iter().any(|slot| *slot != StoredSlot::default()) => {
            return Err(CorruptRowError::new(
                RowId::PromiseTable,
                CorruptionKind::Missing,
            ));
        }
        None => {}
    }
    Ok(slots)
}

fn load_state_row(
    slots: &mut [StoredSlot],
    key: &[u8],
    value: Vec<u8>,
) -> Result<(), CorruptionKind> {
    let [kind, slot, name @ ..] = key else {
        return Err(CorruptionKind::Malformed);
    };
    let log = &mut slots[usize::from(*slot)].log;
    let name_bytes = Bytes::copy_from_slice(name);
    match (*kind, name) {
        (EPOCH_CHAIN_KEY_PREFIX, []) => log.epoch_chain = decode_row_value(value)?,
        (COMPLETE_ABOVE_SEQ_KEY_PREFIX, []) => {
            log.complete_above_seq = decode_sequence_number(value)?
        }
        (END_SEQ_KEY_PREFIX, []) => log.end_seq = decode_sequence_number(value)?,
        (SUSPECT_LOG_KEY_PREFIX, []) => log.may_have_lost_entries = decode_row_value(value)?,
        (TRIM_WATERMARK_KEY_PREFIX, _) => drop(
            log.trim_watermarks
                .insert(name_bytes, decode_sequence_number(value)?),
        ),
        (RECOVERY_RECORD_KEY_PREFIX, _) => drop(
            log.recovery_records
                .insert(name_bytes, RecordRow::encode(&decode_row_value(value)?)),
        ),
        (UNCONFIRMED_EVENT_KEY_PREFIX, _) => {
            let name = decode_row_value(name.to_vec())?;
            log.unconfirmed_event_seqs
                .insert(name, decode_sequence_number(value)?);
        }
        _ => return Err(CorruptionKind::Malformed),
    }
    Ok(())
}

fn decode_sequence_number(value: Vec<u8>) -> Result<u64, CorruptionKind> {
    decode_row_value(value).and_then(|sequence_number| {
        (sequence_number <= MAX_SEQ)
            .then_some(sequence_number)
            .ok_or(CorruptionKind::Malformed)
    })
}

fn encode_row_value<T: WireField>(value: &T) -> Vec<u8> {
    let mut row = BytesMut::with_capacity(64);
    row.put_u8(FORMAT_VERSION);
    value.write_to(&mut row);
    row.into()
}

fn decode_row_value<T: WireField>(row: Vec<u8>) -> Result<T, CorruptionKind> {
    let mut input = Bytes::from(row);
    match u8::read_from(&mut input) {
        Some(FORMAT_VERSION) => {}
        Some(other) => return Err(CorruptionKind::UnknownVersion(other)),
        None => return Err(CorruptionKind::Malformed),
    }
    let value = T::read_from(&mut input).filter(|_| input.is_empty());
    value.ok_or(CorruptionKind::Malformed)
}

/// Error for stored data that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{row} {cause}")]
pub struct CorruptRowError {
    /// The affected row.
    pub row: RowId,
    /// The kind of corruption.
    pub cause: CorruptionKind,
}

impl CorruptRowError {
    fn new(row: RowId, cause: CorruptionKind) -> Self {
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
    StateRow(Vec<u8>),
    /// The promise table.
    PromiseTable,
    /// The membership.
    Membership,
}

impl fmt::Display for RowId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry { slot, seq } => write!(f, "entry {seq} of slot {slot}"),
            // Omit the rest of the key, which may be a secret pid.
            Self::StateRow(key) => match key[..] {
                [kind, slot, ..] => write!(f, "state {:?} of slot {slot}", char::from(kind)),
                _ => write!(f, "state with a key of {} bytes", key.len()),
            },
            Self::PromiseTable => write!(f, "the promise table"),
            Self::Membership => write!(f, "the roster"),
        }
    }
}

/// Reason why a stored row cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptionKind {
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
