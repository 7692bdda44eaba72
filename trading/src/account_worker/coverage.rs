//! Runs the book's review of shares without a stop. It has its own task, so that no halt, outage or
//! rate limit holds back a warning.

use std::{collections::BTreeSet, time::Duration};

use tidings_trading_common::timestamp::now_ms;
use tokio::time::timeout;

use super::{AccountVerification, AccountWorker, UserNotice};
use crate::{
    book::{BrokerView, FlattenedStop},
    journal::JournalWriteError,
    order::OrderEvent,
};

/// Longest time between two looks at the book, which cost no request.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which the positions count as unreadable.
const POSITION_FETCH_TIMEOUT: Duration = Duration::from_secs(30);

impl AccountWorker {
    /// Runs each review when it is due, until a journal write fails.
    pub(super) async fn watch_stop_coverage(&self) -> JournalWriteError {
        loop {
            let changed = self.orders.book_changed_signal.notified();
            let (stops, now) = (self.flattener.flattened_stops(), now_ms());
            let symbols = {
                let mut book = self.orders.order_book();
                book.set_flattened_stops(stops, now);
                book.symbols_to_cover(now)
            };
            if !symbols.is_empty()
                && let Err(error) = self.review_coverage(symbols, now).await
            {
                return error;
            }
            let _ = timeout(WATCH_INTERVAL, changed).await;
        }
    }

    async fn review_coverage(
        &self,
        symbols: BTreeSet<String>,
        now: u64,
    ) -> Result<(), JournalWriteError> {
        let mut view = BrokerView {
            external_orders: self.orders.external_orders(),
            ..BrokerView::default()
        };
        if view
            .external_orders
            .iter()
            .any(|it| symbols.contains(&it.symbol))
        {
            // An external stop may have ended since it was listed.
            self.reconcile_signal.notify_one();
        }
        if self.connection.verification_status() == AccountVerification::Confirmed {
            let held = self.positions.fetch_readable_quantities(symbols);
            view.held = timeout(POSITION_FETCH_TIMEOUT, held)
                .await
                .unwrap_or_default();
        }
        let mut writes = Vec::new();
        {
            let mut book = self.orders.order_book();
            let review = book.review_coverage(&view, now);
            for (id, event) in review.events {
                if let OrderEvent::PositionUnprotected(quantity) = &event
                    && !quantity.is_zero()
                {
                    let symbol = book.find_order(&id).map_or("", |it| &it.request.symbol);
                    tracing::error!(account = %self.account_name, "{quantity} {symbol} are unprotected: their stop {id} is not active");
                }
                writes.push(self.orders.apply_and_journal_event(&mut book, &id, event));
            }
            for stop in review.external_warnings {
                self.warn_of_external_stop(stop, now);
            }
        }
        for written in writes {
            written.await?;
        }
        Ok(())
    }

    /// Warns of a stop that has no journal. A restart repeats the warning with the same id.
    fn warn_of_external_stop(&self, stop: FlattenedStop, now: u64) {
        let (quantity, symbol) = (stop.quantity.normalize(), stop.symbol);
        let text = format!("{quantity} {symbol} are unprotected: a flatten canceled their stop");
        tracing::error!(account = %self.account_name, "{text}");
        self.notices.queue_notice(UserNotice {
            id: format!("{}:unprotected:{quantity}", stop.id),
            kind: "unprotected",
            order_id_and_symbol: Some((stop.id, symbol)),
            unprotected: Some((stop.side, quantity)),
            text,
            created_at: now,
        });
    }
}
