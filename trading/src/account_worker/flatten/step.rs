//! One step of a flattening: looks at the account, cancels orders, and closes what has none left.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::{Duration, Instant},
};

use rust_decimal::Decimal;

use super::{
    Flattening, VALID,
    decide::{Act, decide, name},
    plan::{Target, plan},
    stops::{Restored, SavedStop},
};
use crate::{
    account_worker::{Desk, OrderRefusal, now_ms},
    broker::{Failure, Position},
    instrument::Instrument,
    journal::Lost,
    order::{Listed, Order, State, Wish},
    order_types::{Kind, Side},
    settings::Name,
};

/// Interval at which an order that was made elsewhere is canceled again.
const CANCEL_INTERVAL: Duration = Duration::from_secs(10);
/// A position is left alone once its symbol could not be looked up so often.
const MAX_LOOKUPS: u32 = 5;
/// How long after it was called off a flattening waits for its cancels to take effect, in ms.
const CANCEL_TIMEOUT_MS: u64 = 30_000;

/// State that is carried from one step to the next.
#[derive(Default)]
pub(super) struct Progress {
    held: BTreeMap<String, Decimal>,
    canceled: HashMap<String, Instant>,
    failed_lookups: HashMap<String, u32>,
}

/// The result of a step.
pub(super) enum Status {
    /// The flattening goes on, and waits for this.
    Working(String),
    /// The flattening is over, with a description of anything that it left.
    Ended(Option<String>),
}

impl Desk {
    pub(super) async fn step(
        &self,
        flattening: &Flattening,
        progress: &mut Progress,
    ) -> Result<Status, Lost> {
        // These can go even if the broker says nothing of the positions.
        for order in self.other_orders(flattening) {
            if flattening.cancel_only || !may_protect(&order) {
                self.cancel(&order.id).await?;
            }
        }
        let (external, targets) = match self.survey(flattening, progress).await {
            Ok(found) => found,
            Err(why) => return Ok(Status::Working(why)),
        };
        let (kept, external): (Vec<_>, Vec<_>) = external.into_iter().partition(|order| {
            let side = order.known_side();
            is_kept(&targets, &order.symbol, &order.instrument, side)
        });
        let own = self.other_orders(flattening).into_iter();
        let (kept_own, own): (Vec<_>, Vec<_>) = own.partition(|order| {
            let (wish, stock) = (&order.wish, Instrument::default());
            !order.wants_cancel && is_kept(&targets, &wish.symbol, &stock, Some(wish.side))
        });
        let Some(flattening) = &self.save_stops(flattening, &targets, &own, &external) else {
            return Ok(Status::Working("its stops cannot be saved".into()));
        };
        for order in &own {
            self.cancel(&order.id).await?;
        }
        self.cancel_external(&external, progress).await;

        let (open, protected) = (
            stock_symbols(&own, &external),
            stock_symbols(&kept_own, &kept),
        );
        let own = own.iter().map(|it| (&it.id, &it.wish.symbol));
        let mut waits: Vec<String> = (own
            .chain(external.iter().map(|it| (&it.view.id, &it.symbol))))
        .map(|(id, symbol)| format!("order {id} for {symbol} has not ended yet"))
        .collect();
        let mut left = Vec::new();
        if flattening.cancel_only {
            let says =
                |it: &Listed| format!("order {} protects {}, and stays", it.view.id, it.symbol);
            left.extend(kept.iter().map(says));
        }
        for target in targets.iter().filter(|_| !flattening.cancel_only) {
            let position = &target.position;
            let (symbol, quantity) = (&position.symbol, position.quantity.normalize());
            let is_left = target.closable.is_zero() || protected.contains(symbol);
            let obstacle = target.obstacle.filter(|_| is_left);
            let obstacle = obstacle.map(|why| format!("{quantity} {symbol} are still held: {why}"));
            if !position.instrument.is_tradable() {
                left.extend(obstacle);
                continue;
            }
            let before = progress.held.insert(symbol.clone(), quantity);
            let act = match obstacle {
                _ if open.contains(symbol) => continue,
                Some(what) => Act::Leave(what),
                None if before != Some(quantity) => {
                    Act::Wait(format!("whether {symbol} stays as it is"))
                }
                None => decide(
                    position,
                    &self.orders_in(symbol),
                    &flattening.prefix,
                    now_ms(),
                ),
            };
            match act {
                Act::Wait(why) => waits.push(why),
                Act::Close(number) => {
                    waits.push(self.close_position(flattening, target, number).await?)
                }
                Act::Leave(what) => match self.restore_stops(flattening, position, &kept).await? {
                    Restored::Nothing => left.push(what),
                    Restored::Pending => {
                        waits.push(format!("the stop for {symbol} is placed again"))
                    }
                    Restored::Working => left.push(format!("{what} (their stop was placed again)")),
                    Restored::Failed => left.push(format!("{what} (WITHOUT their stop)")),
                },
            }
        }
        let book = self.book();
        let mut closing = book.unfinished();
        if let Some(order) = closing.find(|order| flattening.is_closing_order(&order.id))
            && waits.is_empty()
        {
            waits.push(format!("order {} is not filled yet", order.id));
        }
        Ok(match waits.is_empty() {
            true => Status::Ended((!left.is_empty()).then(|| left.join("; "))),
            false => Status::Working(waits.join("; ")),
        })
    }

    /// Restores the stops of the positions that a flattening which was called off does not close. Once that is
    /// done, returns the symbols for which it has failed.
    pub(in crate::account_worker) async fn wind_down(
        &self,
        flattening: &Flattening,
    ) -> Result<Option<Vec<String>>, Lost> {
        let (Ok(listed), Ok(positions)) = (self.broker.list(true).await, self.positions().await)
        else {
            return Ok(None);
        };
        let external = self.book().strange(listed);
        let is_overdue = now_ms() > flattening.ended.unwrap_or_default() + CANCEL_TIMEOUT_MS;
        let is_saved = |id: &str| flattening.stops.iter().any(|stop| stop.id == id);
        let (mut is_done, mut failed) = (true, Vec::new());
        for position in positions.iter().filter(|it| it.instrument.is_tradable()) {
            let symbol = &position.symbol;
            // A closing order may yet be rejected, and a cancel may wait for the market to open.
            let is_own_pending = self.orders_in(symbol).iter().any(|order| {
                let is_ending = order.wants_cancel && is_saved(&order.id);
                !order.state.is_final() && (is_ending || flattening.is_closing_order(&order.id))
            });
            let is_external_pending = external.iter().any(|order| {
                let may_end = !is_overdue || order.view.status.to_lowercase().contains("cancel");
                order.symbol == *symbol && is_saved(&order.view.id) && may_end
            });
            if is_own_pending || is_external_pending {
                is_done = false;
                continue;
            }
            match self.restore_stops(flattening, position, &external).await? {
                Restored::Nothing | Restored::Working => {}
                Restored::Pending => is_done = false,
                Restored::Failed => failed.push(symbol.clone()),
            }
        }
        Ok(is_done.then_some(failed))
    }

    /// The open orders that were made elsewhere, and the positions as far as they matter.
    async fn survey(
        &self,
        flattening: &Flattening,
        progress: &mut Progress,
    ) -> Result<(Vec<Listed>, Vec<Target>), String> {
        let listed = self.broker.list(true).await;
        let listed = listed.map_err(|failure| format!("the broker's list of orders: {failure}"))?;
        let mut external = self.book().strange(listed);
        for order in external.iter_mut().filter(|it| it.instrument.is_tradable()) {
            match self.broker.instrument_id(&order.symbol).await {
                Ok(id) => order.instrument.compare_listing(id.as_deref()),
                Err(failure) => {
                    order.instrument.is_other_listing = matches!(failure, Failure::Rejected(_))
                }
            }
        }
        if flattening.cancel_only && external.iter().all(|it| it.instrument.is_tradable()) {
            return Ok((external, Vec::new()));
        }
        let funds = self.funds().await;
        let funds = funds.map_err(|failure| format!("the broker's positions: {failure}"))?;
        let mut positions = funds.positions;
        let mut failure = None;
        for position in positions
            .iter_mut()
            .filter(|it| it.instrument.is_tradable())
        {
            failure = failure.or(self
                .check_listing(flattening, position, progress)
                .await
                .err());
        }
        if flattening.cancel_only {
            positions.retain(|it| !it.instrument.is_tradable());
        }
        let lot = match self.account.broker {
            Name::Alpaca => Decimal::new(1, 9),
            Name::Schwab | Name::Ibkr => Decimal::ONE,
        };
        failure.map_or_else(|| Ok((external, plan(&positions, lot))), Err)
    }

    /// Finds out whether an order for a position's symbol would close that position.
    async fn check_listing(
        &self,
        flattening: &Flattening,
        position: &mut Position,
        progress: &mut Progress,
    ) -> Result<(), String> {
        let (symbol, instrument) = (&position.symbol, &mut position.instrument);
        let failures = progress.failed_lookups.entry(symbol.clone()).or_default();
        if *failures < MAX_LOOKUPS {
            match self.broker.instrument_id(symbol).await {
                Ok(id) => instrument.compare_listing(id.as_deref()),
                Err(Failure::Rejected(_)) => *failures = MAX_LOOKUPS,
                Err(failure) => {
                    // Never give up on a position whose stops have been canceled already.
                    let was_found = flattening.stops.iter().any(|stop| stop.symbol == *symbol);
                    *failures += u32::from(matches!(failure, Failure::Unclear(_)) && !was_found);
                    return Err(format!("{symbol}: {failure}"));
                }
            }
        }
        instrument.is_other_listing |= *failures == MAX_LOOKUPS;
        Ok(())
    }

    /// The open orders from here that are not this flattening's.
    fn other_orders(&self, flattening: &Flattening) -> Vec<Order> {
        let book = self.book();
        let open = book.unfinished();
        let others = open.filter(|order| !order.id.starts_with(&flattening.prefix));
        others.cloned().collect()
    }

    /// Stores the stops among the orders that are about to be canceled. Returns the flattening with them, unless
    /// it was called off or the disk fails.
    fn save_stops(
        &self,
        flattening: &Flattening,
        targets: &[Target],
        own: &[Order],
        external: &[Listed],
    ) -> Option<Flattening> {
        let reduces = |symbol: &str, instrument: &Instrument, side| {
            let mut targets = targets.iter().filter(|_| !flattening.cancel_only);
            targets.any(|it| it.is_reduced_by(symbol, instrument, side))
        };
        let own = own.iter().filter(|it| {
            !it.wants_cancel && reduces(&it.wish.symbol, &Instrument::default(), Some(it.wish.side))
        });
        let external = external.iter();
        let external = external.filter(|it| reduces(&it.symbol, &it.instrument, it.known_side()));
        let stops: Vec<SavedStop> = {
            let book = self.book();
            let own = own.filter_map(|order| SavedStop::of_own(order, &book));
            own.chain(external.filter_map(SavedStop::of_external))
                .collect()
        };
        let saved = self.update_flattening(flattening, |stored| {
            for stop in stops {
                if !stored.stops.iter().any(|it| it.id == stop.id) {
                    stored.stops.push(stop);
                }
            }
        });
        saved.filter(|it| it.ended.is_none())
    }

    async fn cancel_external(&self, orders: &[Listed], progress: &mut Progress) {
        let unknown: HashSet<String> = {
            let book = self.book();
            let unknown = book.orders().filter(|order| order.state == State::Unknown);
            unknown.map(|order| order.wish.symbol.clone()).collect()
        };
        for order in orders {
            let canceled_at = progress.canceled.get(&order.view.id);
            // It may be one of ours whose response was lost.
            let is_ours = unknown.contains(&order.symbol);
            if is_ours || canceled_at.is_some_and(|at| at.elapsed() < CANCEL_INTERVAL) {
                continue;
            }
            self.broker.ready().await;
            if self.flattenings.under_way().is_none() {
                return;
            }
            // The next list says what came of it.
            let _ = self.broker.cancel(&order.view.id).await;
            progress
                .canceled
                .insert(order.view.id.clone(), Instant::now());
        }
    }

    pub(super) fn orders_in(&self, symbol: &str) -> Vec<Order> {
        let book = self.book();
        let orders = book.orders().filter(|order| order.wish.symbol == symbol);
        orders.cloned().collect()
    }

    /// Places the order that closes a position, and returns what is awaited then.
    async fn close_position(
        &self,
        flattening: &Flattening,
        target: &Target,
        number: u32,
    ) -> Result<String, Lost> {
        let (symbol, side) = (&target.position.symbol, target.position.closing_side());
        let wish = Wish {
            close_only: Some(true),
            valid_until: now_ms() + VALID,
            ..Wish::new(symbol, side, Kind::Market, target.closable)
        };
        // Calling the flattening off takes the same lock, so no order is placed after it.
        let _admission = self.admission.lock().await;
        if self
            .flattenings
            .under_way()
            .is_none_or(|it| it.prefix != flattening.prefix)
        {
            return Ok("it was called off".into());
        }
        match self
            .place(&name(&flattening.prefix, symbol, number), wish)
            .await
        {
            Err(OrderRefusal::Lost(lost)) => Err(lost),
            Err(refusal) => Ok(format!("{symbol}: {refusal}")),
            Ok(order) => Ok(format!("order {} is not filled yet", order.id)),
        }
    }
}

/// Whether an order is a stop, or canceling it would cancel one.
fn may_protect(order: &Order) -> bool {
    let has_active_exits = order.wish.exits.is_some() && !order.filled.is_zero();
    order.is_leg || order.wish.kind.is_stop() || order.wish.or_stop.is_some() || has_active_exits
}

/// Whether an order protects a position that is not closed in full.
fn is_kept(targets: &[Target], symbol: &str, instrument: &Instrument, side: Option<Side>) -> bool {
    let mut kept = targets.iter().filter(|it| it.obstacle.is_some());
    kept.any(|it| it.is_reduced_by(symbol, instrument, side))
}

/// The symbols of the US stocks that these orders are for.
fn stock_symbols(own: &[Order], external: &[Listed]) -> HashSet<String> {
    let external = external.iter().filter(|it| it.instrument.is_tradable());
    let symbols = own
        .iter()
        .map(|it| &it.wish.symbol)
        .chain(external.map(|it| &it.symbol));
    symbols.cloned().collect()
}
