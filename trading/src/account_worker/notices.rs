//! User notices other than trades: waiting orders, broker outages and expiring logins.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    time::Duration,
};

use parking_lot::Mutex;
use rust_decimal::Decimal;
use tidings_trading_common::{order_types::Side, timestamp::now_ms};
use tokio::{sync::Notify, time::sleep};

use super::AccountWorker;
use crate::order::Order;

/// Interval between checks for waiting orders.
const WAITING_ORDER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum age of a waiting order before its user is notified.
const WAITING_ORDER_NOTICE_DELAY_MS: u64 = 5_000;
/// Minimum duration of an outage before the user is notified.
const OUTAGE_NOTICE_DELAY_MS: u64 = 60_000;
/// Maximum notices buffered while the gateway is unreachable. The oldest is dropped first.
const MAX_QUEUED_NOTICES: usize = 100;

/// Informational message for an account's user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserNotice {
    /// Stable id, for deduplication.
    pub(crate) id: String,
    /// Notice type in the API: `waiting`, `trouble` or `login`.
    pub(crate) kind: &'static str,
    /// Id and symbol of the order concerned, if any.
    pub(crate) order_id_and_symbol: Option<(String, String)>,
    /// Side and quantity of an external stop that is gone. Such a notice is sent as `trade:failed`.
    pub(crate) unprotected: Option<(Side, Decimal)>,
    pub(crate) text: String,
    pub(crate) created_at: u64,
}

#[derive(Debug, Default)]
pub(crate) struct NoticeQueue {
    pending_notices: Mutex<VecDeque<UserNotice>>,
    new_notice_signal: Notify,
}

impl NoticeQueue {
    /// Queues a notice for the user.
    pub(crate) fn queue_notice(&self, notice: UserNotice) {
        let mut queue = self.pending_notices.lock();
        if queue.len() == MAX_QUEUED_NOTICES {
            queue.pop_front();
        }
        queue.push_back(notice);
        drop(queue);
        self.new_notice_signal.notify_one();
    }

    pub(crate) async fn next_notice(&self) -> UserNotice {
        loop {
            let next = self.pending_notices.lock().pop_front();
            match next {
                Some(notice) => return notice,
                None => self.new_notice_signal.notified().await,
            }
        }
    }
}

impl AccountWorker {
    /// Notifies the user of outages and of orders that wait for long. An order is reported once per
    /// reason.
    pub(super) async fn report_outages_and_waiting_orders(&self) -> Infallible {
        let mut notified: BTreeMap<String, String> = BTreeMap::new();
        // Start of the current outage, and whether the user was notified.
        let mut outage: Option<(u64, bool)> = None;
        loop {
            sleep(WAITING_ORDER_CHECK_INTERVAL).await;
            let now = now_ms();
            outage = self.last_error().map(|error| {
                // Without the remedy, which is for the operator and may list a login's accounts.
                let description = self.connection.broker_error_message().unwrap_or(error);
                let (since, is_notified) = outage.unwrap_or((now, false));
                let is_long = now > since + OUTAGE_NOTICE_DELAY_MS;
                if is_long && !is_notified {
                    self.notices.queue_notice(UserNotice {
                        id: format!("trouble:{since}"),
                        kind: "trouble",
                        unprotected: None,
                        order_id_and_symbol: None,
                        text: format!("your broker account is unreachable: {description}"),
                        created_at: now,
                    });
                }
                (since, is_long)
            });
            let open: Vec<Order> = {
                let book = self.orders.order_book();
                let open = book.unfinished_orders();
                let open = open.filter(|order| {
                    !order.is_exit_leg && now > order.created_at + WAITING_ORDER_NOTICE_DELAY_MS
                });
                open.cloned().collect()
            };
            notified.retain(|id, _| open.iter().any(|order| order.id == *id));
            for order in open {
                let Some(description) = self.order_wait_reason(&order) else {
                    continue;
                };
                // Ignore digits, so that a countdown does not count as a new reason.
                let reason: String = description
                    .chars()
                    .filter(|c| !c.is_ascii_digit())
                    .collect();
                let hash = crc32fast::hash(reason.as_bytes());
                if notified.insert(order.id.clone(), reason.clone()) == Some(reason) {
                    continue;
                }
                self.notices.queue_notice(UserNotice {
                    id: format!("{}:waits:{}", order.id, hash),
                    kind: "waiting",
                    unprotected: None,
                    order_id_and_symbol: Some((order.id.clone(), order.request.symbol.clone())),
                    text: description,
                    created_at: now,
                });
            }
        }
    }
}
