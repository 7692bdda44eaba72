//! Gathers what the broker reports for the book's review of exits, and journals the result.

use std::{collections::HashMap, io};

use tidings_trading_common::timestamp::now_ms;

use super::AccountWorker;
use crate::{
    book::{BrokerView, SharesAt},
    journal::JournalWriteError,
    order::{Order, OrderEvent},
};

impl AccountWorker {
    /// Reviews the exits after the fills have been read. Returns whether to repeat that soon.
    pub(super) async fn review_after_reconciliation(&self, has_all_fills: bool) -> bool {
        let mut view = BrokerView {
            external_trades: self.fills.fill_log.lock().stock_trades_by_symbol(),
            may_lack_trades: !has_all_fills,
            ..BrokerView::default()
        };
        if self.orders.order_book().has_shortfall() {
            match self.read_listed_positions().await {
                Ok(positions) => view.listings = positions,
                Err(error) => {
                    tracing::error!(account = %self.account_name, "failed to read stored positions: {error}");
                    view.may_lack_trades = true;
                }
            }
        }
        // A failed journal stops the trader.
        self.review_protection(view).await.unwrap_or(false)
    }

    /// Completes `view` with positions and external orders, and reviews it.
    async fn review_protection(&self, mut view: BrokerView) -> Result<bool, JournalWriteError> {
        let symbols = self.orders.order_book().symbols_to_review(&view);
        let is_split_check_due = self.orders.order_book().is_split_check_due(now_ms());
        if symbols.is_empty() && is_split_check_due {
            self.positions.refresh_positions().await;
        }
        view.held = self.positions.fetch_readable_quantities(symbols).await;
        view.external_orders = self.orders.external_orders();
        let mut writes = Vec::new();
        let is_pending = {
            let mut book = self.orders.order_book();
            let review = book.review_protection(&view, now_ms());
            for (id, event) in review.events {
                if let OrderEvent::ExcessExit(found) = &event {
                    tracing::warn!(account = %self.account_name, "order {id}: {found}");
                }
                writes.push(self.orders.apply_and_journal_event(&mut book, &id, event));
            }
            review.is_pending
        };
        // A confirmed remedy is due without any event.
        self.orders.book_changed_signal.notify_waiters();
        for written in writes {
            written.await?;
        }
        Ok(is_pending)
    }

    /// Returns whether a trade since the placement of `order` may have closed the shares it protects.
    pub(crate) fn has_closing_trade_since(&self, order: &Order) -> bool {
        let external = self.fills.fill_log.lock().stock_trades_by_symbol();
        self.orders
            .order_book()
            .has_closing_trade_since(order, &external)
    }

    async fn read_listed_positions(&self) -> io::Result<HashMap<String, Vec<SharesAt>>> {
        let positions = self.positions.clone();
        let history = tokio::task::spawn_blocking(move || positions.read_holdings_history());
        let (mut current, mut listings) = (HashMap::new(), HashMap::<_, Vec<_>>::new());
        for snapshot in history.await?? {
            let at = snapshot.reported_at;
            if snapshot.lists_all_positions {
                current.retain(|symbol: &String, _| snapshot.shares_by_symbol.contains_key(symbol));
            }
            for (symbol, quantity) in snapshot.shares_by_symbol {
                if current.insert(symbol.clone(), quantity) != Some(quantity) && !quantity.is_zero()
                {
                    listings
                        .entry(symbol)
                        .or_default()
                        .push(SharesAt { quantity, at });
                }
            }
        }
        Ok(listings)
    }
}
