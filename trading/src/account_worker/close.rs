//! Closing a desk while the program runs. Requests that still hold it must change nothing, as another
//! desk may own the account by then.

use std::{io, sync::atomic::Ordering::SeqCst};

use super::AccountWorker;
use crate::order::{OrderEvent, OrderState};

impl AccountWorker {
    /// From now on, nothing is written to the journal, so nothing is sent.
    pub(crate) fn close(&self) {
        let _book = self.book();
        self.is_closed.store(true, SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Closes it for an account that goes away. Orders that were not sent are canceled and a flatten
    /// ends, so that neither goes on if the account returns. Returns the ids of those orders.
    pub(crate) fn retire(&self) -> io::Result<Vec<String>> {
        let mut book = self.book();
        let unsent = book
            .unfinished()
            .filter(|it| it.state == OrderState::Queued);
        let unsent: Vec<String> = unsent.map(|order| order.id.clone()).collect();
        for id in &unsent {
            // The caller waits for the journal.
            drop(self.record(&mut book, id, OrderEvent::CancelRequested));
        }
        self.is_closed.store(true, SeqCst);
        drop(book);
        self.abandon_flatten().map(|()| unsent)
    }
}
