//! The conflated rooms for which this node has lately accepted a value. Peers without members do
//! not get the value, but must learn that the one in their cache is outdated.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::event::NamespaceId;

/// Maximum memory of the changes. Further ones are counted, and peers keep their outdated values.
const MAX_BYTES: usize = 8 << 20;

/// Memory of a change apart from its room's name.
const CHANGE_OVERHEAD_BYTES: usize = 80;

/// A namespace, a room, and an event name if the room has one value per name.
type ValueKey = (NamespaceId, Arc<str>, Option<Arc<str>>);

/// Changes that peers have not been told of.
#[derive(Debug, Default)]
pub(crate) struct ChangedValues {
    batch: Mutex<ChangeBatch>,
    first_change: Notify,
}

#[derive(Debug, Default)]
pub(crate) struct ChangeBatch {
    pub(crate) version_by_key: HashMap<ValueKey, u64>,
    pub(crate) dropped_count: u64,
    bytes: usize,
}

impl ChangedValues {
    pub(crate) fn record(
        &self,
        namespace: NamespaceId,
        room: &Arc<str>,
        series: Option<&str>,
        version: u64,
    ) {
        let key = (namespace, room.clone(), series.map(Arc::from));
        let mut batch = self.batch.lock();
        if batch.bytes == 0 {
            self.first_change.notify_one();
        }
        if let Some(known) = batch.version_by_key.get_mut(&key) {
            *known = version.max(*known);
        } else if batch.bytes < MAX_BYTES {
            batch.bytes += room.len() + series.map_or(0, str::len) + CHANGE_OVERHEAD_BYTES;
            batch.version_by_key.insert(key, version);
        } else {
            batch.dropped_count += 1;
        }
    }

    pub(crate) async fn wait_for_change(&self) {
        self.first_change.notified().await;
    }

    pub(crate) fn take(&self) -> ChangeBatch {
        std::mem::take(&mut *self.batch.lock())
    }
}
