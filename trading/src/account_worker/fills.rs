//! Reads an account's fills from the broker, oldest first, starting at the stored cursor.

use std::{
    collections::{HashMap, HashSet},
    io,
};

use super::{AccountWorker, ExternalTrade, lock, now_ms};
use crate::{book::Origin, broker::BrokerError, fill::Fill, order::ListedOrder};

/// Distance at which the cursor trails the present while there are no fills, to allow for any clock
/// skew.
const IDLE_LAG_MS: u64 = 24 * 3_600_000;
/// Step by which the idle cursor advances, since each step is a disk write.
const IDLE_STEP_MS: u64 = 3_600_000;
/// Maximum time between a fill without an order id and the last fill of the order it is matched to:
/// one trading day.
const MAX_ORDER_MATCH_GAP_MS: u64 = 7 * 3_600_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum FillError {
    #[error("failed to read fills from the broker: {0}")]
    Broker(#[from] BrokerError),
    #[error("failed to store fills: {0}")]
    Disk(#[from] io::Error),
}

impl AccountWorker {
    /// Records all new fills. `listed` holds the open and recently closed orders, fetched after
    /// `listed_at`. Returns `false` if some fills were deferred because their origin is undecided.
    pub(super) async fn record_fills(
        &self,
        listed: &[ListedOrder],
        listed_at: u64,
    ) -> Result<bool, FillError> {
        let origins = self.book().origins(listed);
        let is_external = |order: &&ListedOrder| origins[&*order.report.id] == Origin::External;
        let external: Vec<ListedOrder> = listed.iter().filter(is_external).cloned().collect();
        lock(&self.fills).take_baseline(&external, listed_at)?;
        let is_complete = self.read_fills(listed, &origins).await;
        lock(&self.fills).add_orders(&external, now_ms(), is_complete.is_ok())?;
        self.has_external_trade.notify_one();
        let is_undecided = |order: &ListedOrder| {
            origins[&*order.report.id] == Origin::Undecided && !order.report.filled.is_zero()
        };
        Ok(is_complete? && !listed.iter().any(is_undecided))
    }

    async fn read_fills(
        &self,
        listed: &[ListedOrder],
        origins: &HashMap<&str, Origin>,
    ) -> Result<bool, FillError> {
        let Some(from_ms) = lock(&self.fills).read_from(self.broker.fill_delay_ms()) else {
            return Ok(false);
        };
        let started_ms = now_ms();
        let mut newest_ms = started_ms.saturating_sub(IDLE_LAG_MS) / IDLE_STEP_MS * IDLE_STEP_MS;
        let (mut token, mut undecided_ms) = (None, None::<u64>);
        loop {
            let page = self.broker.fills(from_ms, token.as_deref()).await?;
            let mut fills = page.fills;
            fills.sort_by(|one, other| (one.at, &one.id).cmp(&(other.at, &other.id)));
            let mut ids = HashSet::new();
            fills.retain(|fill| ids.insert(fill.id.clone()));
            newest_ms = newest_ms.max(fills.last().map_or(0, |fill| fill.at));
            let undecided = self.store_fills(fills, listed, origins)?;
            undecided_ms = undecided_ms.or(undecided);
            self.has_external_trade.notify_one();
            token = page.next;
            if token.is_none() {
                let read_until_ms = undecided_ms.unwrap_or(newest_ms).min(started_ms);
                lock(&self.fills).advance(read_until_ms)?;
                return Ok(undecided_ms.is_none());
            }
        }
    }

    /// Stores the fills whose origin is known. Returns the time of the first one skipped.
    fn store_fills(
        &self,
        mut fills: Vec<Fill>,
        listed: &[ListedOrder],
        listed_origins: &HashMap<&str, Origin>,
    ) -> io::Result<Option<u64>> {
        let mut log = lock(&self.fills);
        fills.retain(|fill| !fill.quantity.is_zero() && log.is_new(fill));
        for fill in fills.iter_mut().filter(|fill| fill.order.is_empty()) {
            fill.order = likely_order(fill, listed).unwrap_or(&fill.id).to_owned();
        }
        let origins = self.book().fill_origins(&fills, listed_origins);
        let (mut decided, mut undecided_ms) = (Vec::new(), None);
        for (mut fill, origin) in fills.into_iter().zip(origins) {
            if origin == Origin::Undecided {
                undecided_ms.get_or_insert(fill.at);
                continue;
            }
            // Orders describe the instrument in more detail than fills.
            let order = listed.iter().find(|order| order.report.id == fill.order);
            if let Some(order) = order.filter(|order| !order.is_spread) {
                fill.instrument.complete_from(&order.instrument);
            }
            decided.push((fill, origin == Origin::External));
        }
        log.add_fills(&decided)?;
        Ok(undecided_ms)
    }

    /// Waits for an external trade that the user has not been notified of.
    pub(crate) async fn next_external_trade(&self) -> ExternalTrade {
        loop {
            let next = lock(&self.fills).next_unnotified().cloned();
            match next {
                Some(trade) => return trade,
                None => self.has_external_trade.notified().await,
            }
        }
    }

    pub(crate) fn mark_external_trade_notified(&self) {
        self.fees.notify_trade();
        let stored = lock(&self.fills).mark_notified();
        if let Err(error) = stored {
            self.log(&format!(
                "failed to store a notification, so it may be sent again: {error}"
            ));
        }
    }
}

/// Matches a fill without an order id to the compatible listed order that is closest in time.
fn likely_order<'a>(fill: &Fill, listed: &'a [ListedOrder]) -> Option<&'a str> {
    let fits = |order: &&ListedOrder| {
        let is_alike = order.symbol == fill.symbol && order.known_side() == Some(fill.side);
        let has_name = fill
            .client_id
            .as_ref()
            .is_none_or(|id| *id == order.client_id);
        is_alike && has_name && order.report.filled >= fill.quantity
    };
    let distance =
        |order: &&ListedOrder| order.report.filled_at.map_or(0, |at| at.abs_diff(fill.at));
    let order = listed.iter().filter(fits).min_by_key(distance)?;
    (distance(&order) < MAX_ORDER_MATCH_GAP_MS).then_some(&order.report.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{order::OrderReport, order_types::Side};

    /// A recording of Interactive Brokers' `/iserver/account/trades` has a row without `order_id`.
    #[test]
    fn fill_without_order_id_is_matched_to_listed_order() {
        let order = |id: &str, side: &str, at| ListedOrder {
            symbol: "AAPL".into(),
            side: side.into(),
            report: OrderReport {
                id: id.into(),
                filled: 5.into(),
                filled_at: Some(at),
                ..OrderReport::default()
            },
            ..ListedOrder::default()
        };
        let fill = Fill {
            symbol: "AAPL".into(),
            side: Side::Sell,
            quantity: 5.into(),
            at: 100,
            ..Fill::default()
        };
        let listed = [
            order("buy", "BUY", 100),
            order("later", "SELL", 900),
            order("it", "SELL", 101),
        ];
        assert_eq!(likely_order(&fill, &listed), Some("it"));
        assert_eq!(
            likely_order(
                &fill,
                &[order("tomorrow", "SELL", 2 * MAX_ORDER_MATCH_GAP_MS)]
            ),
            None
        );
    }
}
