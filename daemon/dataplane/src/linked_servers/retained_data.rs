//! PURE: a bounded cache of the `socket.data` of disconnected clients that may recover.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use bytes::Bytes;

/// Maximum size of the cache. The oldest entries are evicted first.
const MAX_TOTAL_BYTES: usize = 16 << 20;

/// Bytes charged for an entry in addition to its data.
const ENTRY_OVERHEAD_BYTES: usize = 200;

/// `socket.data` by socket id, in insertion order.
#[derive(Debug, Default)]
pub(super) struct RetainedSocketData {
    insertion_seq_by_socket_id: HashMap<Arc<str>, u64>,
    entries: BTreeMap<u64, (Arc<str>, Option<Bytes>)>,
    next_seq: u64,
    total_bytes: usize,
}

fn entry_size(data: Option<&Bytes>) -> usize {
    ENTRY_OVERHEAD_BYTES + data.map_or(0, Bytes::len)
}

impl RetainedSocketData {
    /// Stores a disconnected client's data, and evicts old entries if the cache is full.
    pub(super) fn insert(&mut self, id: Arc<str>, data: Option<Bytes>) {
        self.remove(&id);
        self.total_bytes += entry_size(data.as_ref());
        self.insertion_seq_by_socket_id
            .insert(id.clone(), self.next_seq);
        self.entries.insert(self.next_seq, (id, data));
        self.next_seq += 1;
        while self.total_bytes > MAX_TOTAL_BYTES
            && let Some((_, (id, data))) = self.entries.pop_first()
        {
            self.total_bytes -= entry_size(data.as_ref());
            self.insertion_seq_by_socket_id.remove(&id);
        }
    }

    /// Removes and returns a client's data, which may itself be `None`. The outer `None` means that
    /// there is no entry.
    pub(super) fn remove(&mut self, id: &str) -> Option<Option<Bytes>> {
        let seq = self.insertion_seq_by_socket_id.remove(id)?;
        let (_, data) = self.entries.remove(&seq)?;
        self.total_bytes -= entry_size(data.as_ref());
        Some(data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_data_is_taken_once_and_oldest_is_evicted_first() {
        let mut retained = RetainedSocketData::default();
        let data = Some(Bytes::from(vec![0; MAX_TOTAL_BYTES / 4]));
        retained.insert("first".into(), data.clone());
        retained.insert("empty".into(), None);
        retained.insert("second".into(), data.clone());
        assert_eq!(retained.remove("empty"), Some(None));
        assert_eq!(retained.remove("empty"), None);
        for id in ["third", "fourth", "fourth"] {
            retained.insert(id.into(), data.clone());
        }
        assert_eq!(retained.remove("first"), None);
        assert_eq!(retained.remove("fourth"), Some(data));
        assert_eq!(
            retained.insertion_seq_by_socket_id.len(),
            retained.entries.len()
        );
        let left = retained
            .entries
            .values()
            .map(|(_, data)| entry_size(data.as_ref()));
        assert_eq!(retained.total_bytes, left.sum::<usize>());
    }
}
