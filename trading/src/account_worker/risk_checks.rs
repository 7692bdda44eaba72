//! The account's own limits, applied to an order with what the broker says of the account and of
//! prices.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use rust_decimal::Decimal;
use tokio::{sync::MutexGuard, time::timeout};

use super::{Desk, lock, now_ms};
use crate::{
    book::Book,
    broker::{Failure, Funds},
    journal::Lost,
    limits::{KnownFacts, Role},
    order::{Event, State, Wish},
    order_types::Side,
};

/// What the broker has said of the account counts for so long.
const FRESH: Duration = Duration::from_secs(5);
/// Whoever places an order waits no longer for what the limits need.
const PATIENCE: Duration = Duration::from_secs(15);
/// In the words that brokers have for it.
const POOR: &str = "insufficient buying power";
/// An order that has waited longer is looked at again before it is sent, in ms.
const OLD: u64 = 10_000;

/// What the broker said last of the account.
#[derive(Debug, Default)]
pub(super) struct Recent {
    funds: Mutex<Option<(Instant, Funds)>>,
    net_deposits: Mutex<Option<(Instant, Decimal)>>,
}

impl Desk {
    /// The account, as it was a moment ago.
    pub(crate) async fn recent_funds(&self, age: Duration) -> Result<Funds, Failure> {
        let known = lock(&self.recent.funds).clone();
        if let Some((at, funds)) = known
            && at.elapsed() < age
        {
            return Ok(funds);
        }
        let asked = Instant::now();
        let funds = self.funds().await?;
        *lock(&self.recent.funds) = Some((asked, funds.clone()));
        Ok(funds)
    }

    /// Refuses an order that the limits of its account forbid, or of which the broker does not say enough.
    pub(crate) async fn check(&self, id: &str, wish: &Wish, role: Role) -> Result<(), String> {
        let limits = &self.account.limits;
        let needs = limits.needs(wish, role);
        let mut known = KnownFacts::default();
        let ask = async {
            if needs.account
                && let Ok(funds) = self.recent_funds(FRESH).await
            {
                let held = self.held(&funds.positions, &wish.symbol).await.ok();
                known.closable = held.map(|held| self.closable(id, wish, held));
                if needs.day_change && !known.closes(wish) {
                    known.day_change = self.day_profit(&funds).await;
                }
            }
            if needs.price && self.shut_out().is_none() {
                known.price = self.broker.price(&wish.symbol).await.unwrap_or_default();
            }
        };
        // What is not known by then refuses the order.
        let _ = timeout(PATIENCE, ask).await;
        limits.check(wish, role, &known)
    }

    /// Waits for the turn of an order whose check depends on the other orders.
    pub(crate) async fn admit(&self, wish: &Wish) -> Option<MutexGuard<'_, ()>> {
        match self.account.limits.needs(wish, Role::Order).account {
            true => Some(self.admission.lock().await),
            false => None,
        }
    }

    /// The part of a position that is left for an order to close.
    fn closable(&self, id: &str, wish: &Wish, held: Decimal) -> Decimal {
        let book = self.book();
        let filled = book.order(id).map_or(Decimal::ZERO, |order| order.filled);
        let free = book.closable(id, wish, held, now_ms());
        drop(book);
        let free = free - self.open_elsewhere(wish);
        // One that may only close is compared with the other orders when it is sent. By then those that are being
        // canceled have ended.
        match wish.only_closes() {
            true => filled + free.max(held * wish.side.closes()),
            false => filled + free,
        }
    }

    /// Today's profit without deposits and withdrawals.
    async fn day_profit(&self, funds: &Funds) -> Option<Decimal> {
        if funds.lacks_day_change {
            return None;
        }
        let cached = *lock(&self.recent.net_deposits);
        let net_deposits = match cached.filter(|(at, _)| at.elapsed() < FRESH) {
            Some((_, amount)) => amount,
            None => {
                let amount = self.broker.net_deposits_today().await.ok()?;
                *lock(&self.recent.net_deposits) = Some((Instant::now(), amount));
                amount
            }
        };
        funds.day_change.checked_sub(net_deposits)
    }

    /// Looks at an order that is about to be sent: prices may have moved, and money may be missing.
    pub(super) async fn look_again(&self, id: &str) -> Result<(), Lost> {
        let order = {
            let book = self.book();
            let order = book.order(id).filter(|order| {
                order.state == State::Queued && !order.wants_cancel && !book.closes(id)
            });
            order.cloned()
        };
        let Some(order) = order else {
            return Ok(());
        };
        let is_old = now_ms() > order.updated + OLD;
        let why = match is_old {
            true => self.check(id, &order.wish, Role::Order).await.err(),
            false => None,
        };
        // What takes the place of another order is paid with what that one has set free.
        let is_first = order.name() == order.id;
        let why = match why {
            Some(why) => why,
            None if is_first && self.lacks_money(&order.wish).await => POOR.into(),
            None => return Ok(()),
        };
        let refuse = |book: &mut Book| {
            // Somebody may have changed it meanwhile.
            let is_same = book.order(id).is_some_and(|now| {
                now.state == State::Queued && now.wish == order.wish && !now.wants_cancel
            });
            is_same.then_some(Event::Refused(why))
        };
        self.follows(id, refuse).await.map(drop)
    }

    /// Whether the broker says that an order costs more than there is. Of the last answer alone that is not believed.
    async fn lacks_money(&self, wish: &Wish) -> bool {
        let is_dear = |funds: &Funds| {
            let mut stocks = funds
                .positions
                .iter()
                .filter(|it| it.instrument.is_tradable());
            let held = stocks.find(|it| it.symbol == wish.symbol);
            // What closes a position sets money free.
            let is_short = held.is_some_and(|it| it.quantity < Decimal::ZERO);
            let price = wish.kind.limit().or(wish.kind.stop());
            let price = price.or(held.map(|it| it.price));
            // Earlier releases stored orders at any price.
            let cost = price.map(|price| price.saturating_mul(wish.quantity));
            let cost = cost.and_then(|dollars| funds.convert_dollars(dollars));
            !is_short
                && cost
                    .zip(funds.power)
                    .is_some_and(|(cost, power)| cost > power)
        };
        let known = lock(&self.recent.funds).clone();
        if wish.side == Side::Sell || !known.is_some_and(|(_, funds)| is_dear(&funds)) {
            return false;
        }
        let funds = self.recent_funds(Duration::ZERO).await;
        funds.is_ok_and(|funds| is_dear(&funds))
    }
}
