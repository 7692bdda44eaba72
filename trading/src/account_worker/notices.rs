//! Notices for a user beside trades: an order that waits, a login that ends.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    sync::Mutex,
    time::Duration,
};

use tokio::{sync::Notify, time::sleep};

use super::{AccountWorker, lock, now_ms};
use crate::order::Order;

/// From one look at orders that wait to the next.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// What takes no longer is not worth a word, in ms.
const WAIT_NOTICE_DELAY_MS: u64 = 5_000;
/// So long an account may be out of reach without a word, in ms.
const OUTAGE_NOTICE_DELAY_MS: u64 = 60_000;
/// What may wait while the gateway is away; the oldest goes first.
const MAX_QUEUED_NOTICES: usize = 100;

/// Something that a user should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notice {
    /// The same whenever it is told.
    pub(crate) id: String,
    /// `waiting`, `trouble` or `login`.
    pub(crate) kind: &'static str,
    /// The order that it is about, and its symbol.
    pub(crate) order: Option<(String, String)>,
    pub(crate) text: String,
    pub(crate) at: u64,
}

#[derive(Debug, Default)]
pub(super) struct NoticeQueue {
    queue: Mutex<VecDeque<Notice>>,
    enqueued: Notify,
}

impl AccountWorker {
    /// Has its user told something, sooner or later.
    pub(crate) fn queue_notice(&self, notice: Notice) {
        let mut queue = lock(&self.notices.queue);
        if queue.len() == MAX_QUEUED_NOTICES {
            queue.pop_front();
        }
        queue.push_back(notice);
        drop(queue);
        self.notices.enqueued.notify_one();
    }

    pub(crate) async fn next_notice(&self) -> Notice {
        loop {
            let next = lock(&self.notices.queue).pop_front();
            match next {
                Some(notice) => return notice,
                None => self.notices.enqueued.notified().await,
            }
        }
    }

    /// Says of each order for what it waits, if that takes long; once, unless it waits for something else then.
    pub(super) async fn notify_waiting(&self) -> Infallible {
        let mut notified: BTreeMap<String, String> = BTreeMap::new();
        // Since when something is wrong, and whether that was told.
        let mut outage: Option<(u64, bool)> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = now_ms();
            outage = self.last_error().map(|description| {
                let (since, is_notified) = outage.unwrap_or((now, false));
                let is_long = now > since + OUTAGE_NOTICE_DELAY_MS;
                if is_long && !is_notified {
                    self.queue_notice(Notice {
                        id: format!("trouble:{since}"),
                        kind: "trouble",
                        order: None,
                        text: format!("your account at the broker is out of reach: {description}"),
                        at: now,
                    });
                }
                (since, is_long)
            });
            let open: Vec<Order> = {
                let book = self.book();
                let open = book.unfinished();
                let open = open
                    .filter(|order| !order.is_leg && now > order.created_at + WAIT_NOTICE_DELAY_MS);
                open.cloned().collect()
            };
            notified.retain(|id, _| open.iter().any(|order| order.id == *id));
            for order in open {
                let Some(description) = self.wait_reason(&order) else {
                    continue;
                };
                // Seconds that pass make no other reason.
                let reason: String = description
                    .chars()
                    .filter(|c| !c.is_ascii_digit())
                    .collect();
                let hash = crc32fast::hash(reason.as_bytes());
                if notified.insert(order.id.clone(), reason.clone()) == Some(reason) {
                    continue;
                }
                self.queue_notice(Notice {
                    id: format!("{}:waits:{}", order.id, hash),
                    kind: "waiting",
                    order: Some((order.id.clone(), order.request.symbol.clone())),
                    text: description,
                    at: now,
                });
            }
        }
    }
}
