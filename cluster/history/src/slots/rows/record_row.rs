//! A recovery record in its stored form, in which a log also keeps it in memory.

use super::{decode_row_value, encode_row_value};
use crate::slots::{RecoveryRecordOwner, StoredRecoveryRecord};

/// An encoded record, with the fields that expiry and eviction read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRow {
    encoded: Box<[u8]>,
    pub(in crate::slots) client: RecordClient,
    pub(in crate::slots) last_write_seq: u64,
}

/// The state of a record's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::slots) enum RecordClient {
    Connected(RecoveryRecordOwner),
    Disconnected { at_ms: u64 },
}

impl RecordRow {
    pub(in crate::slots) fn encode(stored: &StoredRecoveryRecord) -> Self {
        Self {
            encoded: encode_row_value(stored).as_slice().into(),
            client: match stored.record.disconnected_at_ms {
                Some(at_ms) => RecordClient::Disconnected { at_ms },
                None => RecordClient::Connected(stored.record.owning_connection),
            },
            last_write_seq: stored.last_write_seq,
        }
    }

    /// Decodes a copy of the record. Returns `None` if its version has passed `MAX_SEQ`.
    pub(in crate::slots) fn decode(&self) -> Option<StoredRecoveryRecord> {
        decode_row_value(self.encoded.to_vec()).ok()
    }

    pub(in crate::slots) fn len(&self) -> usize {
        self.encoded.len()
    }
}
