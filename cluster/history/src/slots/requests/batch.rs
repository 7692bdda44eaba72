//! Rule *batch*: once an emit of a batch has failed, its later emits in that slot fail too. They would
//! otherwise precede the sender's retry.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::slots::{SlotNo, slot_set::SlotSet};

/// The slots in which an emit of one batch has failed. The batch's emits share clones of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct BatchFailures(Arc<Mutex<SlotSet>>);

impl BatchFailures {
    pub(crate) fn insert(&self, slot: SlotNo) {
        self.0.lock().insert(slot);
    }

    pub(super) fn contains(&self, slot: SlotNo) -> bool {
        self.0.lock().contains(slot)
    }

    /// Returns a number that differs between all batches that exist now.
    pub(super) fn batch_id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}
