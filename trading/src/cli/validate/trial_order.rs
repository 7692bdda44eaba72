//! One trial order at a broker, and what takes it back.

use std::{
    collections::HashSet,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use rust_decimal::Decimal;
use uuid::Uuid;

use super::stop_signal::Stop;
use crate::{
    broker::{Broker, Failure},
    locks::lock,
    order::{Order, Standing, Terms, View, Wish},
    order_types::{Exits, Kind, Side, limit_at, stop_at},
    timestamp::now_ms,
};

/// How long a broker may take for a step.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) struct Try<'a> {
    broker: &'a dyn Broker,
    symbol: &'a str,
    stop: &'a Stop,
    /// All that may be at the broker, to be taken back if something goes wrong.
    sent: Mutex<Vec<Order>>,
    /// Whether that is being done: nothing stops it.
    is_cleaning: AtomicBool,
}

impl<'a> Try<'a> {
    pub(super) fn new(broker: &'a dyn Broker, symbol: &'a str, stop: &'a Stop) -> Self {
        Self {
            broker,
            symbol,
            stop,
            sent: Mutex::default(),
            is_cleaning: AtomicBool::new(false),
        }
    }

    /// Goes on unless somebody wants this to stop. Requests under way are awaited all the same.
    fn goes_on(&self) -> Result<(), String> {
        match self.stop.is_asked() && !self.is_cleaning.load(Relaxed) {
            true => Err("stopped".into()),
            false => Ok(()),
        }
    }

    /// Carries out one order of a kind; the first one learns the price for the others.
    pub(super) async fn order(
        &self,
        what: &str,
        price: &mut Option<Decimal>,
    ) -> Result<String, String> {
        if what == "market" {
            let bought = self.filled(Side::Buy).await?;
            *price = Some(bought);
            let sold = self.filled(Side::Sell).await?;
            return Ok(format!("bought at {bought}, sold at {sold}"));
        }
        let price = price.ok_or("there is no price: nothing was bought")?;
        if what == "pair" {
            return self.pair(price).await;
        }
        // Far away, so that it waits.
        let (half, more) = (
            (price / Decimal::TWO).round_dp(2),
            (price * Decimal::new(15, 1)).round_dp(2),
        );
        let kind = match what {
            "stop" => stop_at(more),
            "stop_limit" => Kind::StopLimit {
                stop: more,
                limit: more,
            },
            _ => limit_at(half),
        };
        let exits = (what == "bracket").then(|| Exits {
            profit: limit_at(price),
            loss: stop_at((half / Decimal::TWO).round_dp(2)),
        });
        let wish = self.wish(Side::Buy, kind);
        let order = self.send(Wish { exits, ..wish }).await?;
        let seen = self
            .until(&order, |view| view.standing == Standing::Open)
            .await?;
        if exits.is_some() && seen.legs.len() != 2 {
            return Err(format!("it has {} exits", seen.legs.len()));
        }
        self.broker.ready().await;
        let canceled = self.broker.cancel(&seen.id).await;
        canceled.map_err(|failure| failure.to_string())?;
        let seen = self
            .until(&order, |view| view.standing == Standing::Canceled)
            .await?;
        Ok(format!("waited, and was canceled ({})", seen.status))
    }

    /// A share that is held gets a profit and a stop, far away. The stop is moved, and all is taken back.
    async fn pair(&self, price: Decimal) -> Result<String, String> {
        self.filled(Side::Buy).await?;
        let at = |part: Decimal| (price * part).round_dp(2);
        let (low, high) = (at(Decimal::new(3, 1)), at(Decimal::new(5, 1)));
        let wish = Wish {
            or_stop: Some(stop_at(low)),
            ..self.wish(Side::Sell, limit_at(at(Decimal::new(15, 1))))
        };
        let mut order = self.send(wish).await?;
        let is_whole = |view: &View| view.is_open() && view.legs.len() == 1;
        let seen = self.until(&order, is_whole).await?;
        let mut stop = order.exits(now_ms()).remove(0);
        stop.seen = seen.legs.first().cloned();
        let kind = stop_at(high);
        stop.wants = Some(Terms {
            kind,
            quantity: Decimal::ONE,
            valid_until: u64::MAX,
        });
        order.seen = Some(seen);
        self.broker.ready().await;
        let changed = self.broker.change(&stop, kind).await;
        changed.map_err(|failure| format!("the stop cannot be moved: {failure}"))?;
        let is_moved = |view: &View| {
            let now = view.now.as_ref();
            view.is_open() && now.and_then(|now| now.stop) == Some(high)
        };
        stop.seen = Some(self.until(&stop, is_moved).await?);
        stop.wants = None;
        // It may be another one by now.
        order.seen = Some(self.until(&order, View::is_open).await?);
        for part in [&order, &stop] {
            let id = part.seen.as_ref().map(|seen| seen.id.clone());
            self.broker.ready().await;
            // The one may have ended with the other: that is looked at.
            let _ = self.broker.cancel(&id.unwrap_or_default()).await;
            self.until(part, |view| view.standing == Standing::Canceled)
                .await?;
        }
        let sold = self.filled(Side::Sell).await?;
        Ok(format!(
            "its stop was moved from {low} to {high}; canceled, and sold at {sold}"
        ))
    }

    async fn filled(&self, side: Side) -> Result<Decimal, String> {
        let order = self.send(self.wish(side, Kind::Market)).await?;
        let seen = self
            .until(&order, |view| view.standing == Standing::Filled)
            .await?;
        let price = seen.cost.checked_div(seen.filled);
        Ok(price.unwrap_or_default().round_dp(4).normalize())
    }

    /// An order for one share.
    fn wish(&self, side: Side, kind: Kind) -> Wish {
        Wish::new(self.symbol, side, kind, 1)
    }

    /// Sends an order; gives it as the broker has taken it.
    async fn send(&self, wish: Wish) -> Result<Order, String> {
        let id = format!("validate-{}", Uuid::from_u128(fastrand::u128(..)));
        let mut order = Order::new(&id, wish, now_ms());
        order.sent = now_ms();
        self.broker.ready().await;
        self.goes_on()?;
        lock(&self.sent).push(order.clone());
        let view = self.broker.send(&order).await;
        let is_unclear = |failure| matches!(failure, &Failure::Unclear(_) | &Failure::Several(_));
        if view.as_ref().is_err_and(|failure| !is_unclear(failure)) {
            // Nothing was done.
            lock(&self.sent).pop();
        }
        let view = view.map_err(|failure| failure.to_string())?;
        order.seen = Some(view);
        if let Some(last) = lock(&self.sent).last_mut() {
            last.seen.clone_from(&order.seen);
        }
        Ok(order)
    }

    /// Cancels what is open, and sells what is left; says how that went.
    pub(super) async fn clean(&self) -> String {
        self.is_cleaning.store(true, Relaxed);
        let sent = lock(&self.sent).clone();
        let (mut held, mut left) = (Decimal::ZERO, Vec::new());
        for order in &sent {
            let is_over = |view: &View| !view.is_open();
            // One whose answer was lost may turn up late.
            let Ok(seen) = self.until(order, |_| true).await else {
                left.push(format!("order {} may be open at the broker", order.id));
                continue;
            };
            if seen.is_open() {
                self.broker.ready().await;
                // What comes of it is looked at.
                let _ = self.broker.cancel(&seen.id).await;
                for leg in seen.legs.iter().filter(|leg| leg.is_open()) {
                    self.broker.ready().await;
                    let _ = self.broker.cancel(&leg.id).await;
                }
            }
            let ended = self.until(order, is_over).await;
            let Ok(ended) = ended else {
                left.push(format!("order {} is open at the broker", order.id));
                continue;
            };
            held += match order.wish.side {
                Side::Buy => ended.filled,
                Side::Sell => -ended.filled,
            };
        }
        if held > Decimal::ZERO
            && let Err(why) = self.filled(Side::Sell).await
        {
            left.push(format!("{held} {} are held: {why}", self.symbol));
        }
        match (&left[..], held > Decimal::ZERO) {
            ([], true) => "what was bought is sold".into(),
            ([], false) => "nothing is left".into(),
            (left, _) => format!("LEFT: {}", left.join("; ")),
        }
    }

    async fn until(&self, order: &Order, is_so: impl Fn(&View) -> bool) -> Result<View, String> {
        let begun = Instant::now();
        loop {
            self.broker.ready().await;
            self.goes_on()?;
            let seen = self.broker.look(order, &HashSet::new()).await;
            let last = match seen {
                Ok(Some(view)) if is_so(&view) => return Ok(view),
                Ok(Some(view)) => view.status,
                Ok(None) => "the broker does not have it".into(),
                Err(failure) => failure.to_string(),
            };
            if begun.elapsed() > PATIENCE {
                return Err(format!("after {} s: {last}", PATIENCE.as_secs()));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
