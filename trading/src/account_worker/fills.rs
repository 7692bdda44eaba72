//! Reads an account's fills from the broker, oldest first, starting at the stored cursor.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
};

use parking_lot::Mutex;
use tidings_trading_common::timestamp::now_ms;
use tokio::sync::{Notify, OnceCell};

use super::{
    ExternalTrade,
    errors::BrokerConnection,
    external_trades::{FillLog, LostOrder},
    fees::FeeTracker,
    ledger_source::LedgerSource,
    orders::OrderStore,
    unreadable_fills::UnreadableFillLog,
};
use crate::{
    book::OrderOrigin,
    broker::BrokerError,
    fill::Fill,
    order::{ListedOrder, may_be_assigned_by_broker, parse_client_id},
};

/// Time by which the fill cursor trails the present while there are no fills, to allow for any
/// clock skew.
const IDLE_CURSOR_LAG_MS: u64 = 24 * 3_600_000;
/// Step by which the fill cursor advances while there are no fills. It is coarse because each step
/// is a disk write.
const IDLE_CURSOR_STEP_MS: u64 = 3_600_000;
/// Maximum time between a fill without an order id and the last fill of the order it is matched to:
/// one trading day.
const MAX_FILL_TO_ORDER_GAP_MS: u64 = 7 * 3_600_000;
/// Age from which a fill may belong to an archived order: well below the journal's retention.
const MIN_ARCHIVED_FILL_AGE_MS: u64 = 20 * 24 * 3_600_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum FillSyncError {
    #[error("failed to read fills from the broker: {0}")]
    Broker(#[from] BrokerError),
    #[error("failed to store fills: {0}")]
    Disk(#[from] io::Error),
}

/// The trader's orders by broker id, including those that have left the book. They are read from disk
/// only for an old fill, as when an account returns after a long time.
#[derive(Default)]
struct ArchivedOrders(Option<HashMap<String, String>>);

impl ArchivedOrders {
    async fn load_if_needed(
        &mut self,
        source: &LedgerSource,
        oldest_fill_ms: Option<u64>,
    ) -> io::Result<()> {
        if self.0.is_none()
            && oldest_fill_ms.is_some_and(|at| at + MIN_ARCHIVED_FILL_AGE_MS < now_ms())
        {
            let ledger = tokio::task::spawn_blocking(source.make_ledger_reader()).await??;
            self.0 = Some(ledger.order_ids_by_broker_id);
        }
        Ok(())
    }

    fn contains(&self, broker_id: &str) -> bool {
        self.0
            .as_ref()
            .is_some_and(|orders| orders.contains_key(broker_id))
    }
}

/// Logs an account's fills, and queues the external trades among them for notification.
pub(crate) struct FillTracker {
    connection: Arc<BrokerConnection>,
    orders: Arc<OrderStore>,
    fees: Arc<FeeTracker>,
    /// Source of the orders that have left the book.
    ledger: LedgerSource,
    /// Never held while the book is being locked.
    pub(super) fill_log: Arc<Mutex<FillLog>>,
    pub(super) unreadable: UnreadableFillLog,
    /// Signalled when the log may have a new external trade.
    external_trade_signal: Notify,
    /// Set once the client ids from before a restore have been fetched.
    client_ids_fetched: OnceCell<()>,
}

impl FillTracker {
    pub(super) fn new(
        connection: &Arc<BrokerConnection>,
        orders: &Arc<OrderStore>,
        fees: &Arc<FeeTracker>,
        ledger: LedgerSource,
        fill_log: &Arc<Mutex<FillLog>>,
        unreadable: UnreadableFillLog,
    ) -> Self {
        Self {
            connection: connection.clone(),
            orders: orders.clone(),
            fees: fees.clone(),
            ledger,
            fill_log: fill_log.clone(),
            unreadable,
            external_trade_signal: Notify::new(),
            client_ids_fetched: OnceCell::new(),
        }
    }

    /// Fetches and logs all new fills. `listed` holds the open and recently closed orders, fetched
    /// after `listed_at`. Returns `false` if some fills were deferred because it is not yet known
    /// whether they belong to the trader's own orders.
    pub(super) async fn sync_fills_from_broker(
        &self,
        listed: &[ListedOrder],
        listed_at: u64,
    ) -> Result<bool, FillSyncError> {
        let origins = self.orders.order_book().classify_order_origins(listed);
        let is_external =
            |order: &&ListedOrder| origins[&*order.report.id] == OrderOrigin::External;
        let mut external: Vec<ListedOrder> = listed.iter().filter(is_external).cloned().collect();
        self.fill_log
            .lock()
            .save_preexisting_fills(&external, listed_at)?;
        self.find_lost_orders(&external).await?;
        let unlogged = external
            .iter()
            .filter(|it| self.fill_log.lock().has_unlogged_fills(&it.report));
        let oldest_ms = unlogged.filter_map(|it| it.report.filled_at).min();
        let mut archived = ArchivedOrders::default();
        archived.load_if_needed(&self.ledger, oldest_ms).await?;
        let is_complete = self
            .fetch_and_store_fills(listed, &origins, &mut archived)
            .await;
        // An order may have been recognized during those requests.
        external.retain(|it| {
            !archived.contains(&it.report.id)
                && !self.orders.order_book().is_own_order(&it.report.id, None)
        });
        self.fill_log.lock().add_trades_from_order_totals(
            &external,
            now_ms(),
            is_complete.is_ok(),
        )?;
        self.external_trade_signal.notify_one();
        let is_undecided = |order: &ListedOrder| {
            origins[&*order.report.id] == OrderOrigin::Undecided
                && !order.report.filled_quantity.is_zero()
        };
        Ok(is_complete? && !listed.iter().any(is_undecided))
    }

    /// Returns whether a fill precedes the last restore, and so may have been announced already.
    pub(crate) fn is_before_restore(&self, filled_at: u64) -> bool {
        filled_at < self.fill_log.lock().lost_orders.restored_at
    }

    /// Identifies the orders that were placed between a backup and its restore.
    async fn find_lost_orders(&self, external: &[ListedOrder]) -> Result<(), BrokerError> {
        let broker = &self.connection.broker;
        let from_ms = self
            .fill_log
            .lock()
            .next_read_start_ms(broker.max_fill_listing_delay_ms());
        let Some(from_ms) = from_ms.filter(|at| self.is_before_restore(*at)) else {
            return Ok(());
        };
        let fetch = || async {
            for (broker_id, client_id) in broker.fetch_client_ids(from_ms).await? {
                self.record_lost_order(&broker_id, &client_id);
            }
            Ok::<_, BrokerError>(())
        };
        self.client_ids_fetched.get_or_try_init(fetch).await?;
        for order in external
            .iter()
            .filter(|it| !may_be_assigned_by_broker(&it.client_id))
        {
            self.record_lost_order(&order.report.id, &order.client_id);
        }
        Ok(())
    }

    fn record_lost_order(&self, broker_id: &str, client_id: &str) {
        let Some(id) = parse_client_id(client_id) else {
            return;
        };
        // The journal has the order if only its replacement was lost.
        let filled = self
            .orders
            .order_book()
            .find_order(&id)
            .map(|it| it.filled_quantity)
            .unwrap_or_default();
        self.fill_log
            .lock()
            .lost_orders
            .insert(broker_id, LostOrder { id, filled });
    }

    async fn fetch_and_store_fills(
        &self,
        listed: &[ListedOrder],
        origins: &HashMap<&str, OrderOrigin>,
        archived: &mut ArchivedOrders,
    ) -> Result<bool, FillSyncError> {
        let Some(from_ms) = self
            .fill_log
            .lock()
            .next_read_start_ms(self.connection.broker.max_fill_listing_delay_ms())
        else {
            return Ok(false);
        };
        let started_ms = now_ms();
        let mut newest_ms = started_ms.saturating_sub(IDLE_CURSOR_LAG_MS) / IDLE_CURSOR_STEP_MS
            * IDLE_CURSOR_STEP_MS;
        let (mut token, mut undecided_ms) = (None, None::<u64>);
        let mut fills = Vec::new();
        loop {
            let page = self
                .connection
                .broker
                .fetch_fill_page(from_ms, token.as_deref())
                .await?;
            self.unreadable.record(page.unreadable, from_ms, now_ms())?;
            let is_before_restore = page
                .fills
                .iter()
                .all(|it| self.is_before_restore(it.executed_at));
            fills.extend(page.fills);
            token = page.next_page_token;
            if is_before_restore && token.is_some() {
                // The fills of a lost order are merged, so they must be stored together.
                continue;
            }
            fills.sort_by(|one, other| {
                (one.executed_at, &one.id).cmp(&(other.executed_at, &other.id))
            });
            let mut ids = HashSet::new();
            fills.retain(|fill| ids.insert(fill.id.clone()));
            newest_ms = newest_ms.max(fills.last().map_or(0, |fill| fill.executed_at));
            fills.retain(|fill| !fill.quantity.is_zero() && self.fill_log.lock().is_new_fill(fill));
            archived
                .load_if_needed(&self.ledger, fills.first().map(|it| it.executed_at))
                .await?;
            let undecided =
                self.store_fills(std::mem::take(&mut fills), listed, origins, archived)?;
            undecided_ms = undecided_ms.or(undecided);
            self.external_trade_signal.notify_one();
            if token.is_none() {
                let read_until_ms = undecided_ms.unwrap_or(newest_ms).min(started_ms);
                self.fill_log.lock().advance_cursor(read_until_ms)?;
                return Ok(undecided_ms.is_none());
            }
        }
    }

    /// Logs the fills that are known to be either the trader's own or external. Returns the time of
    /// the first fill skipped as undecided.
    fn store_fills(
        &self,
        mut fills: Vec<Fill>,
        listed: &[ListedOrder],
        listed_origins: &HashMap<&str, OrderOrigin>,
        archived: &ArchivedOrders,
    ) -> io::Result<Option<u64>> {
        for fill in fills
            .iter_mut()
            .filter(|fill| fill.broker_order_id.is_empty())
        {
            fill.broker_order_id = guess_order_id_of_fill(fill, listed)
                .unwrap_or(&fill.id)
                .to_owned();
        }
        let origins = self
            .orders
            .order_book()
            .classify_fill_origins(&fills, listed_origins);
        let (mut decided, mut undecided_ms) = (Vec::new(), None);
        for (mut fill, origin) in fills.into_iter().zip(origins) {
            if origin == OrderOrigin::Undecided {
                undecided_ms.get_or_insert(fill.executed_at);
                continue;
            }
            // Orders describe the instrument in more detail than fills.
            let order = listed
                .iter()
                .find(|order| order.report.id == fill.broker_order_id);
            if let Some(order) = order.filter(|order| !order.is_multi_instrument) {
                fill.instrument.fill_missing_fields_from(&order.instrument);
            }
            let is_external =
                origin == OrderOrigin::External && !archived.contains(&fill.broker_order_id);
            if is_external
                && self.is_before_restore(fill.executed_at)
                && let Some(client_id) = &fill.client_id
            {
                self.record_lost_order(&fill.broker_order_id, client_id);
            }
            decided.push((fill, is_external));
        }
        self.fill_log.lock().add_fills(&decided)?;
        Ok(undecided_ms)
    }

    /// Waits for an external trade that the user has not been notified of.
    pub(crate) async fn next_external_trade(&self) -> ExternalTrade {
        loop {
            let next = self.fill_log.lock().next_unnotified_trade().cloned();
            match next {
                Some(trade) => return trade,
                None => self.external_trade_signal.notified().await,
            }
        }
    }

    /// Returns the external trades that the user has not been notified of, oldest first.
    pub(crate) fn unnotified_external_trades(&self) -> Vec<ExternalTrade> {
        self.fill_log.lock().unnotified_trades.clone().into()
    }

    pub(crate) fn mark_external_trade_notified(&self) {
        self.fees.notify_of_new_trade();
        let stored = self.fill_log.lock().mark_oldest_trade_notified();
        if let Err(error) = stored {
            tracing::error!(account = %self.connection.account_name, "failed to store a notification, so it may be sent again: {error}");
        }
    }
}

/// Matches a fill without an order id to the compatible listed order that is closest in time.
fn guess_order_id_of_fill<'a>(fill: &Fill, listed: &'a [ListedOrder]) -> Option<&'a str> {
    let fits = |order: &&ListedOrder| {
        let is_alike = order.symbol == fill.symbol && order.parsed_side() == Some(fill.side);
        let has_name = fill
            .client_id
            .as_ref()
            .is_none_or(|id| *id == order.client_id);
        is_alike && has_name && order.report.filled_quantity >= fill.quantity
    };
    let distance = |order: &&ListedOrder| {
        order
            .report
            .filled_at
            .map_or(0, |at| at.abs_diff(fill.executed_at))
    };
    let order = listed.iter().filter(fits).min_by_key(distance)?;
    (distance(&order) < MAX_FILL_TO_ORDER_GAP_MS).then_some(&order.report.id)
}

#[cfg(test)]
mod tests {
    use tidings_trading_common::order_types::Side;

    use super::*;
    use crate::order::OrderReport;

    /// A recording of Interactive Brokers' `/iserver/account/trades` has a row without `order_id`.
    #[test]
    fn fill_without_order_id_is_matched_to_listed_order() {
        let order = |id: &str, side: &str, at| ListedOrder {
            symbol: "AAPL".into(),
            side: side.into(),
            report: OrderReport {
                id: id.into(),
                filled_quantity: 5.into(),
                filled_at: Some(at),
                ..OrderReport::default()
            },
            ..ListedOrder::default()
        };
        let fill = Fill {
            symbol: "AAPL".into(),
            side: Side::Sell,
            quantity: 5.into(),
            executed_at: 100,
            ..Fill::default()
        };
        let listed = [
            order("buy", "BUY", 100),
            order("later", "SELL", 900),
            order("it", "SELL", 101),
        ];
        assert_eq!(guess_order_id_of_fill(&fill, &listed), Some("it"));
        assert_eq!(
            guess_order_id_of_fill(
                &fill,
                &[order("tomorrow", "SELL", 2 * MAX_FILL_TO_ORDER_GAP_MS)]
            ),
            None
        );
    }
}
