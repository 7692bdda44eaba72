//! Tracks market hours, and explains why an order is waiting.

use std::{convert::Infallible, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tidings_trading_common::{hours::MarketHours, order_types::TimeInForce, timestamp::now_ms};
use time::OffsetDateTime;
use tokio::time::sleep;

use super::{AccountWorker, errors::BrokerConnection};
use crate::order::{Order, OrderState};

/// Maximum interval between refreshes of the market hours.
const MARKET_HOURS_REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);
/// Delay before a failed refresh of the market hours is retried.
const MARKET_HOURS_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Time for which a queued order is not reported as waiting for the rate limit.
const RATE_LIMIT_NOTICE_GRACE_MS: u64 = 1_000;

/// Latest market hours reported by the broker.
pub(super) struct MarketHoursCache {
    connection: Arc<BrokerConnection>,
    hours: Mutex<Option<MarketHours>>,
}

impl MarketHoursCache {
    pub(super) fn new(connection: &Arc<BrokerConnection>) -> Self {
        Self {
            connection: connection.clone(),
            hours: Mutex::default(),
        }
    }

    /// Keeps the cached market hours up to date.
    pub(super) async fn poll_market_hours(&self) -> Infallible {
        loop {
            let hours = match self.connection.rate_limit_error() {
                Some(_) => None,
                None => self
                    .connection
                    .broker
                    .fetch_current_market_hours()
                    .await
                    .ok()
                    .flatten(),
            };
            if hours.is_some() {
                *self.hours.lock() = hours;
            }
            let until = hours.and_then(MarketHours::next_open_or_close);
            let left = until.map(|until| (until - OffsetDateTime::now_utc()).unsigned_abs());
            // Refresh just after the open or close.
            let left = left.map(|left| left + Duration::from_secs(1));
            let delay = match hours {
                Some(_) => left.map_or(MARKET_HOURS_REFRESH_INTERVAL, |left| {
                    left.min(MARKET_HOURS_REFRESH_INTERVAL)
                }),
                None => MARKET_HOURS_RETRY_DELAY,
            };
            sleep(delay).await;
        }
    }

    /// Returns a message about the next open, if the market is closed.
    fn market_closed_reason(&self) -> Option<String> {
        let hours = *self.hours.lock();
        hours?.market_closed_message(OffsetDateTime::now_utc())
    }
}

impl AccountWorker {
    /// Returns why an order is not filled yet, if the reason is something other than its price.
    pub(crate) fn order_wait_reason(&self, order: &Order) -> Option<String> {
        if order.state.is_final() || order.state == OrderState::NeedsReview {
            return None;
        }
        let closed = || {
            let may_wait = matches!(
                order.request.time_in_force,
                TimeInForce::Day | TimeInForce::GoodTillCanceled
            );
            self.market_hours
                .market_closed_reason()
                .filter(|_| may_wait)
        };
        if order.state == OrderState::SentUnconfirmed {
            return self.connection.broker_error_message().or_else(closed);
        }
        if order.state != OrderState::Queued {
            return closed();
        }
        let has_duplicate = self
            .orders
            .order_book()
            .has_identical_unresolved_order(order);
        let duplicate = || "waiting for the outcome of an identical order".to_owned();
        let throttled = || "waiting for the broker's rate limit".to_owned();
        let is_delayed = now_ms().saturating_sub(order.created_at) > RATE_LIMIT_NOTICE_GRACE_MS;
        let blocker = self
            .sending_blocked_reason()
            .or_else(|| has_duplicate.then(duplicate));
        blocker
            .or_else(closed)
            .or_else(|| is_delayed.then(throttled))
    }
}
