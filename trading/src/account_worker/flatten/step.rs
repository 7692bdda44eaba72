//! One step of a flatten job: reads the account, cancels orders, and closes the positions that have
//! no open orders left.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::{Duration, Instant},
};

use rust_decimal::Decimal;

use super::{
    FlattenJob, ORDER_VALIDITY_MS,
    decide::{CloseDecision, closing_order_id, decide},
    plan::{CloseTarget, plan_closes},
    stops::{RestoreOutcome, SavedStop},
};
use crate::{
    account_worker::{AccountWorker, OrderError, now_ms},
    broker::{BrokerError, Position},
    instrument::Instrument,
    journal::JournalWriteError,
    order::{ListedOrder, Order, OrderRequest, OrderState},
    order_types::{OrderType, Side},
    settings::BrokerName,
};

/// Interval between cancel attempts for an external order.
const CANCEL_INTERVAL: Duration = Duration::from_secs(10);
/// Number of failed symbol lookups after which a position is left open.
const MAX_LOOKUPS: u32 = 5;
/// Time for which an aborted job waits for its cancels to take effect.
const CANCEL_TIMEOUT_MS: u64 = 30_000;

/// In-memory state carried between the steps of a flatten job.
#[derive(Default)]
pub(super) struct FlattenProgress {
    held: BTreeMap<String, Decimal>,
    canceled: HashMap<String, Instant>,
    failed_lookups: HashMap<String, u32>,
}

/// Result of one step.
pub(super) enum StepStatus {
    /// The job continues; the string says what it is waiting for.
    Working(String),
    /// The job is finished, with a description of anything left open.
    Ended(Option<String>),
}

impl AccountWorker {
    pub(super) async fn flatten_step(
        &self,
        job: &FlattenJob,
        progress: &mut FlattenProgress,
    ) -> Result<StepStatus, JournalWriteError> {
        // Non-protective orders can be canceled even if the positions cannot be fetched.
        for order in self.other_orders(job) {
            if job.cancel_only || !may_protect(&order) {
                self.cancel(&order.id).await?;
            }
        }
        let (external, targets) = match self.load_orders_and_targets(job, progress).await {
            Ok(found) => found,
            Err(reason) => return Ok(StepStatus::Working(reason)),
        };
        let (retained, external): (Vec<_>, Vec<_>) = external.into_iter().partition(|order| {
            let side = order.known_side();
            protects_retained_position(&targets, &order.symbol, &order.instrument, side)
        });
        let own = self.other_orders(job).into_iter();
        let (retained_own, own): (Vec<_>, Vec<_>) = own.partition(|order| {
            let (request, stock) = (&order.request, Instrument::default());
            !order.cancel_requested
                && protects_retained_position(&targets, &request.symbol, &stock, Some(request.side))
        });
        let Some(job) = &self.save_stops(job, &targets, &own, &external) else {
            return Ok(StepStatus::Working("failed to save the stops".into()));
        };
        for order in &own {
            self.cancel(&order.id).await?;
        }
        self.cancel_external(&external, progress).await;

        let (open, protected) = (
            stock_symbols(&own, &external),
            stock_symbols(&retained_own, &retained),
        );
        let own = own.iter().map(|it| (&it.id, &it.request.symbol));
        let mut pending: Vec<String> = (own
            .chain(external.iter().map(|it| (&it.report.id, &it.symbol))))
        .map(|(id, symbol)| format!("order {id} for {symbol} has not ended yet"))
        .collect();
        let mut left = Vec::new();
        if job.cancel_only {
            let describe = |it: &ListedOrder| {
                format!(
                    "order {} stays open because it protects {}",
                    it.report.id, it.symbol
                )
            };
            left.extend(retained.iter().map(describe));
        }
        for target in targets.iter().filter(|_| !job.cancel_only) {
            let position = &target.position;
            let (symbol, quantity) = (&position.symbol, position.quantity.normalize());
            let is_left = target.closable.is_zero() || protected.contains(symbol);
            let obstacle = target.obstacle.filter(|_| is_left);
            let obstacle =
                obstacle.map(|reason| format!("{quantity} {symbol} are still held: {reason}"));
            if !position.instrument.is_tradable() {
                left.extend(obstacle);
                continue;
            }
            let before = progress.held.insert(symbol.clone(), quantity);
            let decision = match obstacle {
                _ if open.contains(symbol) => continue,
                Some(what) => CloseDecision::KeepOpen(what),
                None if before != Some(quantity) => CloseDecision::Wait(format!(
                    "waiting for the position in {symbol} to be stable"
                )),
                None => decide(
                    position,
                    &self.orders_for_symbol(symbol),
                    &job.order_id_prefix,
                    now_ms(),
                ),
            };
            match decision {
                CloseDecision::Wait(reason) => pending.push(reason),
                CloseDecision::Close(number) => {
                    pending.push(self.close_position(job, target, number).await?)
                }
                CloseDecision::KeepOpen(what) => {
                    match self.restore_stops(job, position, &retained).await? {
                        RestoreOutcome::NotNeeded => left.push(what),
                        RestoreOutcome::Pending => {
                            pending.push(format!("restoring the stop for {symbol}"))
                        }
                        RestoreOutcome::Working => {
                            left.push(format!("{what} (their stop was restored)"))
                        }
                        RestoreOutcome::Failed => left.push(format!("{what} (WITHOUT their stop)")),
                    }
                }
            }
        }
        let book = self.book();
        let mut closing = book.unfinished();
        if let Some(order) = closing.find(|order| job.is_closing_order(&order.id))
            && pending.is_empty()
        {
            pending.push(format!("order {} is not filled yet", order.id));
        }
        Ok(match pending.is_empty() {
            true => StepStatus::Ended((!left.is_empty()).then(|| left.join("; "))),
            false => StepStatus::Working(pending.join("; ")),
        })
    }

    /// Restores the stops of positions that an aborted job leaves open. Returns `None` while that
    /// is pending, then the symbols for which it failed.
    pub(in crate::account_worker) async fn restore_stops_after_abort(
        &self,
        job: &FlattenJob,
    ) -> Result<Option<Vec<String>>, JournalWriteError> {
        let (Ok(listed), Ok(positions)) =
            (self.broker.list_orders(true).await, self.positions().await)
        else {
            return Ok(None);
        };
        let external = self.book().filter_external(listed);
        let is_overdue = now_ms() > job.ended_at.unwrap_or_default() + CANCEL_TIMEOUT_MS;
        let is_saved = |id: &str| job.stops.iter().any(|stop| stop.id == id);
        let (mut is_done, mut failed) = (true, Vec::new());
        for position in positions.iter().filter(|it| it.instrument.is_tradable()) {
            let symbol = &position.symbol;
            // A closing order may yet be rejected, and a cancel may wait for the market to open.
            let is_own_pending = self.orders_for_symbol(symbol).iter().any(|order| {
                let is_ending = order.cancel_requested && is_saved(&order.id);
                !order.state.is_final() && (is_ending || job.is_closing_order(&order.id))
            });
            let is_external_pending = external.iter().any(|order| {
                let may_end =
                    !is_overdue || order.report.raw_status.to_lowercase().contains("cancel");
                order.symbol == *symbol && is_saved(&order.report.id) && may_end
            });
            if is_own_pending || is_external_pending {
                is_done = false;
                continue;
            }
            match self.restore_stops(job, position, &external).await? {
                RestoreOutcome::NotNeeded | RestoreOutcome::Working => {}
                RestoreOutcome::Pending => is_done = false,
                RestoreOutcome::Failed => failed.push(symbol.clone()),
            }
        }
        Ok(is_done.then_some(failed))
    }

    /// Fetches the open external orders, and plans the relevant positions.
    async fn load_orders_and_targets(
        &self,
        job: &FlattenJob,
        progress: &mut FlattenProgress,
    ) -> Result<(Vec<ListedOrder>, Vec<CloseTarget>), String> {
        let listed = self.broker.list_orders(true).await;
        let listed = listed.map_err(|error| format!("failed to list orders: {error}"))?;
        let mut external = self.book().filter_external(listed);
        for order in external.iter_mut().filter(|it| it.instrument.is_tradable()) {
            match self.broker.instrument_id(&order.symbol).await {
                Ok(id) => order.instrument.compare_listing(id.as_deref()),
                Err(error) => {
                    order.instrument.is_other_listing = matches!(error, BrokerError::Rejected(_))
                }
            }
        }
        if job.cancel_only && external.iter().all(|it| it.instrument.is_tradable()) {
            return Ok((external, Vec::new()));
        }
        let funds = self.account_snapshot().await;
        let funds = funds.map_err(|error| format!("failed to fetch positions: {error}"))?;
        let mut positions = funds.positions;
        let mut error = None;
        for position in positions
            .iter_mut()
            .filter(|it| it.instrument.is_tradable())
        {
            error = error.or(self.check_listing(job, position, progress).await.err());
        }
        if job.cancel_only {
            positions.retain(|it| !it.instrument.is_tradable());
        }
        let lot = match self.account.broker {
            BrokerName::Alpaca => Decimal::new(1, 9),
            BrokerName::Schwab | BrokerName::Ibkr => Decimal::ONE,
        };
        error.map_or_else(|| Ok((external, plan_closes(&positions, lot))), Err)
    }

    /// Checks that an order for a position's symbol would trade that same listing.
    async fn check_listing(
        &self,
        job: &FlattenJob,
        position: &mut Position,
        progress: &mut FlattenProgress,
    ) -> Result<(), String> {
        let (symbol, instrument) = (&position.symbol, &mut position.instrument);
        let failures = progress.failed_lookups.entry(symbol.clone()).or_default();
        if *failures < MAX_LOOKUPS {
            match self.broker.instrument_id(symbol).await {
                Ok(id) => instrument.compare_listing(id.as_deref()),
                Err(BrokerError::Rejected(_)) => *failures = MAX_LOOKUPS,
                Err(error) => {
                    // Never give up on a position whose stops have already been canceled.
                    let was_found = job.stops.iter().any(|stop| stop.symbol == *symbol);
                    *failures +=
                        u32::from(matches!(error, BrokerError::Indeterminate(_)) && !was_found);
                    return Err(format!("{symbol}: {error}"));
                }
            }
        }
        instrument.is_other_listing |= *failures == MAX_LOOKUPS;
        Ok(())
    }

    /// Returns our open orders that do not belong to this job.
    fn other_orders(&self, job: &FlattenJob) -> Vec<Order> {
        let book = self.book();
        let open = book.unfinished();
        let others = open.filter(|order| !order.id.starts_with(&job.order_id_prefix));
        others.cloned().collect()
    }

    /// Persists the stops among the orders about to be canceled. Returns the updated job, or `None`
    /// if it was aborted or the write fails.
    fn save_stops(
        &self,
        job: &FlattenJob,
        targets: &[CloseTarget],
        own: &[Order],
        external: &[ListedOrder],
    ) -> Option<FlattenJob> {
        let reduces = |symbol: &str, instrument: &Instrument, side| {
            let mut targets = targets.iter().filter(|_| !job.cancel_only);
            targets.any(|it| it.is_reduced_by(symbol, instrument, side))
        };
        let own = own.iter().filter(|it| {
            !it.cancel_requested
                && reduces(
                    &it.request.symbol,
                    &Instrument::default(),
                    Some(it.request.side),
                )
        });
        let external = external.iter();
        let external = external.filter(|it| reduces(&it.symbol, &it.instrument, it.known_side()));
        let stops: Vec<SavedStop> = {
            let book = self.book();
            let own = own.filter_map(|order| SavedStop::from_own_order(order, &book));
            own.chain(external.filter_map(SavedStop::from_external_order))
                .collect()
        };
        let saved = self.update_flatten_job(job, |stored| {
            for stop in stops {
                if !stored.stops.iter().any(|it| it.id == stop.id) {
                    stored.stops.push(stop);
                }
            }
        });
        saved.filter(|it| it.ended_at.is_none())
    }

    async fn cancel_external(&self, orders: &[ListedOrder], progress: &mut FlattenProgress) {
        let unknown: HashSet<String> = {
            let book = self.book();
            let unknown = book
                .orders()
                .filter(|order| order.state == OrderState::Unknown);
            unknown.map(|order| order.request.symbol.clone()).collect()
        };
        for order in orders {
            let canceled_at = progress.canceled.get(&order.report.id);
            // This may be one of our orders whose response was lost.
            let is_own = unknown.contains(&order.symbol);
            if is_own || canceled_at.is_some_and(|at| at.elapsed() < CANCEL_INTERVAL) {
                continue;
            }
            self.broker.ready().await;
            if self.flattenings.in_progress().is_none() {
                return;
            }
            // The next listing shows the result.
            let _ = self.broker.cancel_order(&order.report.id).await;
            progress
                .canceled
                .insert(order.report.id.clone(), Instant::now());
        }
    }

    pub(super) fn orders_for_symbol(&self, symbol: &str) -> Vec<Order> {
        let book = self.book();
        let orders = book.orders().filter(|order| order.request.symbol == symbol);
        orders.cloned().collect()
    }

    /// Places the order that closes a position. Returns a description of what the job then waits
    /// for.
    async fn close_position(
        &self,
        job: &FlattenJob,
        target: &CloseTarget,
        number: u32,
    ) -> Result<String, JournalWriteError> {
        let (symbol, side) = (&target.position.symbol, target.position.closing_side());
        let request = OrderRequest {
            close_only: Some(true),
            valid_until: now_ms() + ORDER_VALIDITY_MS,
            ..OrderRequest::new(symbol, side, OrderType::Market, target.closable)
        };
        // Aborting takes the same lock, so no order is placed after an abort.
        let _admission = self.admission.lock().await;
        if self
            .flattenings
            .in_progress()
            .is_none_or(|it| it.order_id_prefix != job.order_id_prefix)
        {
            return Ok("flattening was aborted".into());
        }
        match self
            .place(
                &closing_order_id(&job.order_id_prefix, symbol, number),
                request,
            )
            .await
        {
            Err(OrderError::Journal(error)) => Err(error),
            Err(error) => Ok(format!("{symbol}: {error}")),
            Ok(order) => Ok(format!("order {} is not filled yet", order.id)),
        }
    }
}

/// Returns whether an order is a stop, or canceling it would cancel one.
fn may_protect(order: &Order) -> bool {
    let has_active_exits = order.request.exits.is_some() && !order.filled.is_zero();
    order.is_leg
        || order.request.kind.is_stop()
        || order.request.oco_stop.is_some()
        || has_active_exits
}

/// Returns whether an order protects a position that will not be closed in full.
fn protects_retained_position(
    targets: &[CloseTarget],
    symbol: &str,
    instrument: &Instrument,
    side: Option<Side>,
) -> bool {
    let mut retained = targets.iter().filter(|it| it.obstacle.is_some());
    retained.any(|it| it.is_reduced_by(symbol, instrument, side))
}

/// Returns the US stock symbols of these orders.
fn stock_symbols(own: &[Order], external: &[ListedOrder]) -> HashSet<String> {
    let external = external.iter().filter(|it| it.instrument.is_tradable());
    let symbols = own
        .iter()
        .map(|it| &it.request.symbol)
        .chain(external.map(|it| &it.symbol));
    symbols.cloned().collect()
}
