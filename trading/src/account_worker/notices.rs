//! Notices for a user beside trades: an order that waits, a login that ends.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    sync::Mutex,
    time::Duration,
};

use tokio::{sync::Notify, time::sleep};

use super::{Desk, lock, now_ms};
use crate::order::Order;

/// From one look at orders that wait to the next.
const LOOK: Duration = Duration::from_secs(2);
/// What takes no longer is not worth a word, in ms.
const SHORT: u64 = 5_000;
/// So long an account may be out of reach without a word, in ms.
const OUT_OF_REACH: u64 = 60_000;
/// What may wait while the gateway is away; the oldest goes first.
const WAITING: usize = 100;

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
pub(super) struct Notices {
    waiting: Mutex<VecDeque<Notice>>,
    is_new: Notify,
}

impl Desk {
    /// Has its user told something, sooner or later.
    pub(crate) fn notice(&self, notice: Notice) {
        let mut waiting = lock(&self.notices.waiting);
        if waiting.len() == WAITING {
            waiting.pop_front();
        }
        waiting.push_back(notice);
        drop(waiting);
        self.notices.is_new.notify_one();
    }

    pub(crate) async fn next_notice(&self) -> Notice {
        loop {
            let next = lock(&self.notices.waiting).pop_front();
            match next {
                Some(notice) => return notice,
                None => self.notices.is_new.notified().await,
            }
        }
    }

    /// Says of each order for what it waits, if that takes long; once, unless it waits for something else then.
    pub(super) async fn mind(&self) -> Infallible {
        let mut told: BTreeMap<String, String> = BTreeMap::new();
        // Since when something is wrong, and whether that was told.
        let mut trouble: Option<(u64, bool)> = None;
        loop {
            sleep(LOOK).await;
            let now = now_ms();
            trouble = self.trouble().map(|why| {
                let (since, is_told) = trouble.unwrap_or((now, false));
                let is_long = now > since + OUT_OF_REACH;
                if is_long && !is_told {
                    self.notice(Notice {
                        id: format!("trouble:{since}"),
                        kind: "trouble",
                        order: None,
                        text: format!("your account at the broker is out of reach: {why}"),
                        at: now,
                    });
                }
                (since, is_long)
            });
            let open: Vec<Order> = {
                let book = self.book();
                let open = book.unfinished();
                let open = open.filter(|order| !order.is_leg && now > order.created + SHORT);
                open.cloned().collect()
            };
            told.retain(|id, _| open.iter().any(|order| order.id == *id));
            for order in open {
                let Some(why) = self.waits(&order) else {
                    continue;
                };
                // Seconds that pass make no other reason.
                let reason: String = why.chars().filter(|c| !c.is_ascii_digit()).collect();
                let hash = crc32fast::hash(reason.as_bytes());
                if told.insert(order.id.clone(), reason.clone()) == Some(reason) {
                    continue;
                }
                self.notice(Notice {
                    id: format!("{}:waits:{}", order.id, hash),
                    kind: "waiting",
                    order: Some((order.id.clone(), order.wish.symbol.clone())),
                    text: why,
                    at: now,
                });
            }
        }
    }
}
