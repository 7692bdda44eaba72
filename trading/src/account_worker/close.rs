//! Closing an account worker while the trader runs. Requests that still hold the worker must not
//! change anything, since another worker may own the account by then.

use std::{io, sync::atomic::Ordering::SeqCst};

use super::AccountWorker;
use crate::order::{OrderEvent, OrderState};

impl AccountWorker {
    /// Stops all further journal writes, and therefore all sends.
    pub(crate) fn close(&self) {
        let _book = self.order_book();
        self.is_closed.store(true, SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Closes the worker of an account that is being removed or disconnected. Cancels unsent orders
    /// and ends any flatten job, so that neither resumes if the account returns. Returns the ids of
    /// the canceled orders.
    pub(crate) fn close_and_cancel_unsent_orders(&self) -> io::Result<Vec<String>> {
        let mut book = self.order_book();
        let unsent = book
            .unfinished_orders()
            .filter(|it| it.state == OrderState::Queued);
        let unsent: Vec<String> = unsent.map(|order| order.id.clone()).collect();
        for id in &unsent {
            // The caller waits for the journal flush.
            drop(self.apply_and_journal_event(&mut book, id, OrderEvent::CancelRequested));
        }
        self.is_closed.store(true, SeqCst);
        drop(book);
        self.end_flatten_without_cleanup().map(|()| unsent)
    }
}
