//! Looking up orders: the broker's lists, and what they say of one order.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    Ibkr,
    api_client::Rare,
    orders::{Orders, known_id, unlisted, view},
    reconcile::{Proof, Verdict},
};
use crate::{
    broker::Failure,
    locks::lock,
    order::{LATE, Order, View},
    timestamp::now_ms,
};

/// A list is asked for again after this.
const FRESH: Duration = Duration::from_secs(5);
/// The first answers of a session say nothing. So many are waited for at once.
const TRIES: usize = 2;

/// What the broker has said that is needed again.
#[derive(Default)]
pub(super) struct Lists {
    /// The last list of orders, and when it was had. One at a time asks for another.
    orders: tokio::sync::Mutex<Option<(Instant, Arc<Orders>)>>,
    orders_turn: Rare,
    trades_turn: Rare,
    /// The session that has asked for trades before.
    trades_of: Mutex<Option<u32>>,
    /// Why exits were refused, by the names of their entries, until it is known which they are.
    refused: Mutex<HashMap<String, Vec<String>>>,
}

impl Lists {
    /// Exits of this order are refused.
    pub(super) fn refuse(&self, entry: String, reasons: Vec<String>) {
        lock(&self.refused).insert(entry, reasons);
    }

    /// An order has changed: what is known is older.
    pub(super) async fn forget(&self) {
        self.orders.lock().await.take();
    }
}

impl Ibkr {
    /// The orders of the day. The last list will do if it is fresh and has what is looked for; else it is asked for
    /// again while it may lack something.
    pub(super) async fn orders(
        &self,
        is_enough: impl Fn(&Orders) -> bool + Send,
    ) -> Result<Arc<Orders>, Failure> {
        let account = &self.account().await?.0;
        let mut last = self.lists.orders.lock().await;
        if let Some((at, orders)) = &*last
            && at.elapsed() < FRESH
            && is_enough(orders)
        {
            return Ok(orders.clone());
        }
        let mut tries = 0;
        loop {
            tries += 1;
            let _turn = self.lists.orders_turn.turn().await;
            self.link.limit.ready().await;
            // `force=true` would have it forget what it knows, and answer nothing.
            let path = format!("/iserver/account/orders?accountId={account}");
            let answer = self.link.get(&path).await?;
            let orders = Arc::new(Orders::read(&answer, account)?);
            *last = Some((Instant::now(), orders.clone()));
            if orders.is_whole || is_enough(&orders) || tries == TRIES {
                return Ok(orders);
            }
        }
    }

    /// The trades of the last days.
    pub(super) async fn trades(&self) -> Result<Value, Failure> {
        loop {
            let _turn = self.lists.trades_turn.turn().await;
            self.link.limit.ready().await;
            let trades = self.link.get("/iserver/account/trades?days=7").await?;
            let session = self.link.sessions();
            let before = lock(&self.lists.trades_of).replace(session);
            let has_some = trades.as_array().is_some_and(|trades| !trades.is_empty());
            if has_some || before == Some(session) {
                return Ok(trades);
            }
        }
    }

    /// An order by itself. None, if the broker does not tell: that proves nothing.
    async fn status(&self, id: &str) -> Result<Option<View>, Failure> {
        let path = format!("/iserver/account/order/status/{id}");
        match self.link.get(&path).await {
            Ok(found) => view(&found).map(Some),
            Err(Failure::Unclear(_) | Failure::Rejected(_)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// What the broker has of an order. None, if it says that it does not have it.
    pub(super) async fn find(
        &self,
        order: &Order,
        taken: &HashSet<String>,
    ) -> Result<Option<View>, Failure> {
        self.account().await?;
        let alone = match known_id(order).filter(|id| is_number(id)) {
            Some(id) => self.status(id).await?,
            None => None,
        };
        let refused = lock(&self.lists.refused).get(&order.name()).cloned();
        let mut proof = Proof {
            order,
            alone,
            orders: None,
            trades: None,
            taken,
            refused: refused.unwrap_or_default(),
            is_late: now_ms() > order.sent + LATE,
        };
        loop {
            match proof.verdict()? {
                Verdict::There(view) => {
                    lock(&self.lists.refused).remove(&order.name());
                    return self.with_stop(order, view).await.map(Some);
                }
                Verdict::WithoutExits(view) => return Ok(Some(view)),
                Verdict::Absent => return Ok(None),
                Verdict::Unclear => return Err(unlisted()),
                Verdict::AskOrders => {
                    let is_enough =
                        |orders: &Orders| matches!(proof.with(Some(orders)), Ok(Verdict::There(_)));
                    let orders = match self.orders(is_enough).await {
                        Ok(orders) => orders,
                        // What is known already is not held back.
                        Err(_) if proof.alone.is_some() => Arc::default(),
                        Err(failure) => return Err(failure),
                    };
                    proof.orders = Some(orders);
                }
                Verdict::AskTrades => proof.trades = Some(self.trades().await?),
            }
        }
    }
}

impl Ibkr {
    /// The same with what has become of the stop that goes with it, if it takes the profit of held shares: that tells
    /// why it has ended.
    async fn with_stop(&self, order: &Order, mut view: View) -> Result<View, Failure> {
        let is_pair = order.wish.or_stop.is_some();
        for stop in view.legs.iter_mut().filter(|it| is_pair && it.is_open()) {
            self.link.limit.ready().await;
            if let Some(known) = self.status(&stop.id).await? {
                *stop = known;
                continue;
            }
            // It is of an earlier session.
            let orders = self.orders(|orders| orders.numbered(&stop.id).is_some());
            if let Some(row) = orders.await?.numbered(&stop.id) {
                *stop = self::view(row)?;
            }
        }
        Ok(view)
    }
}

/// Whether it is the broker's own name for an order; -1 would stand for all.
pub(super) fn is_number(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_digit())
}
