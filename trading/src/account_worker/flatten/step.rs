//! One step of a flatten job: reads the account, cancels orders, and closes the positions that have
//! no open orders left.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::{Duration, Instant},
};

use rust_decimal::Decimal;
use tidings_trading_common::{
    instrument::Instrument,
    order_types::{OrderType, Side},
    timestamp::now_ms,
};

use super::{
    FlattenJob, Flattener, ORDER_SEND_TIMEOUT_MS,
    decide::{PositionCloseDecision, closing_order_id, decide_position_close},
    plan::PlannedPositionClose,
    stops::{SavedStopOrder, StopRestoreOutcome},
    survey::AccountSurvey,
    unreadable::UnreadablePositions,
};
use crate::{
    account_worker::OrderError,
    broker::RowKind,
    journal::JournalWriteError,
    order::{ListedOrder, Order, OrderRequest, OrderState},
    settings::BrokerName,
};

/// Interval between cancel attempts for an external order.
const CANCEL_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which an aborted flatten job waits for its cancels to take effect.
const CANCEL_TIMEOUT_MS: u64 = 30_000;

/// In-memory state carried between the steps of a flatten job.
#[derive(Default)]
pub(super) struct FlattenProgress {
    last_quantity_by_symbol: BTreeMap<String, Decimal>,
    cancel_time_by_order_id: HashMap<String, Instant>,
    pub(super) failed_lookups_by_symbol: HashMap<String, u32>,
    pub(super) steps_by_unreadable_order: HashMap<String, u32>,
    pub(super) has_checked_restriction: bool,
}

/// Result of one step of a flatten job.
pub(super) enum FlattenStepStatus {
    /// The job continues; the string says what it is waiting for.
    InProgress(String),
    /// The job is finished, with a description of anything left open.
    JobFinished(Option<String>),
}

impl Flattener {
    pub(super) async fn run_flatten_step(
        &self,
        job: &FlattenJob,
        progress: &mut FlattenProgress,
    ) -> Result<FlattenStepStatus, JournalWriteError> {
        // Non-protective orders can be canceled even if the positions cannot be fetched.
        for order in self.open_non_flatten_orders(job) {
            if job.is_cancel_only || !is_or_cancels_stop_order(&order) {
                self.orders.cancel_order(&order.id).await?;
            }
        }
        let AccountSurvey {
            external,
            mut targets,
            unreadable,
        } = match self.fetch_orders_and_plan_closes(job, progress).await {
            Ok(found) => found,
            Err(error) => return Ok(FlattenStepStatus::InProgress(error.to_string())),
        };
        self.keep_stops_if_restricted(&mut targets, progress).await;
        let mut own = self.open_non_flatten_orders(job);
        let abandoned = self.abandon_unreadable_orders(&mut own, &mut targets, progress);
        // The side of an unreadable position is unknown, so all its stops stay, with the orders
        // whose cancel would end them.
        let kept_stops =
            SavedStopOrder::from_external_orders(&external, self.groups_have_stops(), &|it| {
                unreadable.may_include(&it.symbol)
                    && !(job.is_cancel_only && it.instrument.is_tradable())
            });
        let (retained, external): (Vec<_>, Vec<_>) = external.iter().cloned().partition(|order| {
            let side = order.parsed_side();
            protects_retained_position(&targets, &order.symbol, &order.instrument, side)
                || kept_stops
                    .iter()
                    .any(|stop| stop.ends_with_order(order, &external))
        });
        let (retained_own, own): (Vec<_>, Vec<_>) = own.into_iter().partition(|order| {
            let (request, stock) = (&order.request, Instrument::default());
            !order.is_canceled_by_user()
                && (unreadable.may_include(&request.symbol)
                    || !order.filled_quantity.is_zero()
                        && abandoned
                            .iter()
                            .any(|it| it.request.symbol == request.symbol)
                    || protects_retained_position(
                        &targets,
                        &request.symbol,
                        &stock,
                        Some(request.side),
                    ))
        });
        let Some(job) = &self.save_stop_orders(job, &targets, &own, &external) else {
            return Ok(FlattenStepStatus::InProgress(
                "failed to save the stops".into(),
            ));
        };
        let deferred = self.defer_cancels(&targets, &own, &external);
        for order in own.iter().filter(|it| !deferred.own_ids.contains(&it.id)) {
            self.orders.cancel_order(&order.id).await?;
        }
        let mut due = external.clone();
        due.retain(|it| !deferred.external_ids.contains(&it.report.id));
        self.cancel_external_orders(&due, progress).await;

        let (open, protected) = (
            collect_stock_symbols(&own, &external),
            collect_stock_symbols(&retained_own, &retained),
        );
        let own = own.iter().map(|it| (&it.id, &it.request.symbol));
        let mut pending: Vec<String> = (own
            .chain(external.iter().map(|it| (&it.report.id, &it.symbol))))
        .map(|(id, symbol)| {
            if deferred.own_ids.contains(id) || deferred.external_ids.contains(id) {
                format!("order {id} stays open until {symbol} can be closed")
            } else {
                format!("order {id} for {symbol} has not ended yet")
            }
        })
        .collect();
        let rows = self.connection.broker.unreadable_rows().into_iter();
        let orders =
            rows.filter(|row| row.kind == RowKind::Order && row.listed_at >= job.started_at);
        let mut left =
            Vec::from_iter(orders.map(|row| format!("an order may still be open: {row}")));
        left.extend(
            abandoned
                .iter()
                .map(|it| format!("order {} cannot be read, and may still be open", it.id)),
        );
        if job.is_cancel_only {
            let describe = |it: &ListedOrder| {
                format!(
                    "order {} stays open because it protects {}",
                    it.report.id, it.symbol
                )
            };
            left.extend(retained.iter().map(describe));
        } else {
            left.extend(unreadable.describe(job));
        }
        for target in targets.iter().filter(|_| !job.is_cancel_only) {
            let position = &target.position;
            let (symbol, quantity) = (&position.symbol, position.quantity.normalize());
            let is_left = target.closable_quantity.is_zero() || protected.contains(symbol);
            let obstacle = target.keep_open_reason.filter(|_| is_left);
            let obstacle =
                obstacle.map(|reason| format!("{quantity} {symbol} are still held: {reason}"));
            if !position.instrument.is_tradable() {
                left.extend(obstacle);
                continue;
            }
            let before = progress
                .last_quantity_by_symbol
                .insert(symbol.clone(), quantity);
            let decision = match obstacle {
                _ if open.contains(symbol) => continue,
                Some(what) => PositionCloseDecision::KeepOpen(what),
                None if before != Some(quantity) => PositionCloseDecision::Wait(format!(
                    "waiting for the position in {symbol} to be stable"
                )),
                None => decide_position_close(
                    position,
                    &self.orders_for_symbol(symbol),
                    &job.order_id_prefix,
                    now_ms(),
                ),
            };
            match decision {
                PositionCloseDecision::Wait(reason) => pending.push(reason),
                PositionCloseDecision::SendClosingOrder(number) => {
                    pending.push(self.close_position(job, target, number).await?)
                }
                PositionCloseDecision::KeepOpen(what) => {
                    match self.restore_stop_orders(job, position, &retained).await? {
                        StopRestoreOutcome::NotNeeded => left.push(what),
                        StopRestoreOutcome::Unprotected => {
                            left.push(format!("{what} (they have no stop)"))
                        }
                        StopRestoreOutcome::Pending => {
                            pending.push(format!("restoring the stop for {symbol}"))
                        }
                        StopRestoreOutcome::Restored => {
                            left.push(format!("{what} (their stop was restored)"))
                        }
                        StopRestoreOutcome::Failed => {
                            left.push(format!("{what} (WITHOUT their stop)"))
                        }
                    }
                }
            }
        }
        let book = self.orders.order_book();
        let mut closing = book.unfinished_orders();
        if let Some(order) = closing.find(|order| job.is_closing_order(&order.id))
            && pending.is_empty()
        {
            pending.push(format!("order {} is not filled yet", order.id));
        }
        Ok(match pending.is_empty() {
            true => FlattenStepStatus::JobFinished((!left.is_empty()).then(|| left.join("; "))),
            false => FlattenStepStatus::InProgress(pending.join("; ")),
        })
    }

    /// Restores the stops of positions that an aborted job leaves open. Returns `None` while that
    /// is pending, then the symbols for which it failed.
    pub(in crate::account_worker) async fn restore_stops_after_abort(
        &self,
        job: &FlattenJob,
    ) -> Result<Option<Vec<String>>, JournalWriteError> {
        let (Ok(listed), Ok(positions)) = (
            self.connection.broker.list_orders(true).await,
            self.positions.fetch_positions().await,
        ) else {
            return Ok(None);
        };
        let external = self.orders.order_book().filter_external_orders(listed);
        let is_overdue = now_ms() > job.ended_at.unwrap_or_default() + CANCEL_TIMEOUT_MS;
        let is_saved = |id: &str| job.saved_stops.iter().any(|stop| stop.order_id == id);
        let unreadable =
            UnreadablePositions::new(self.connection.broker.unreadable_rows(), &positions);
        let (mut is_done, mut failed) = (true, Vec::from_iter(unreadable.unprotected_symbols(job)));
        for position in positions.iter().filter(|it| it.instrument.is_tradable()) {
            let symbol = &position.symbol;
            // A closing order may yet be rejected, and a cancel may wait for the market to open.
            let is_own_pending = self.orders_for_symbol(symbol).iter().any(|order| {
                let is_ending = order.is_cancel_requested && is_saved(&order.id);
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
            match self.restore_stop_orders(job, position, &external).await? {
                StopRestoreOutcome::NotNeeded
                | StopRestoreOutcome::Unprotected
                | StopRestoreOutcome::Restored => {}
                StopRestoreOutcome::Pending => is_done = false,
                StopRestoreOutcome::Failed => failed.push(symbol.clone()),
            }
        }
        Ok(is_done.then_some(failed))
    }

    /// Returns whether the broker groups orders only if one of them is a stop.
    pub(super) fn groups_have_stops(&self) -> bool {
        self.broker_name == BrokerName::Alpaca
    }

    /// Returns the trader's own open orders that do not belong to the flatten job.
    fn open_non_flatten_orders(&self, job: &FlattenJob) -> Vec<Order> {
        let book = self.orders.order_book();
        let open = book.unfinished_orders();
        let others = open.filter(|order| !order.id.starts_with(&job.order_id_prefix));
        others.cloned().collect()
    }

    /// Persists the stops among the orders about to be canceled. Returns the updated job, or `None`
    /// if it was aborted or the write fails.
    fn save_stop_orders(
        &self,
        job: &FlattenJob,
        targets: &[PlannedPositionClose],
        own: &[Order],
        external: &[ListedOrder],
    ) -> Option<FlattenJob> {
        let reduces = |symbol: &str, instrument: &Instrument, side| {
            let mut targets = targets.iter().filter(|_| !job.is_cancel_only);
            targets.any(|it| it.is_reduced_by_order(symbol, instrument, side))
        };
        let own = own.iter().filter(|it| {
            !it.is_canceled_by_user()
                && reduces(
                    &it.request.symbol,
                    &Instrument::default(),
                    Some(it.request.side),
                )
        });
        let external =
            SavedStopOrder::from_external_orders(external, self.groups_have_stops(), &|it| {
                reduces(&it.symbol, &it.instrument, it.parsed_side())
            });
        let stops: Vec<SavedStopOrder> = {
            let book = self.orders.order_book();
            let own = own.filter_map(|order| SavedStopOrder::from_own_order(order, &book));
            own.chain(external).collect()
        };
        let saved = self.update_flatten_job(job, |stored| {
            for stop in stops {
                if !stored
                    .saved_stops
                    .iter()
                    .any(|it| it.order_id == stop.order_id)
                {
                    stored.saved_stops.push(stop);
                }
            }
        });
        saved.filter(|it| it.ended_at.is_none())
    }

    async fn cancel_external_orders(&self, orders: &[ListedOrder], progress: &mut FlattenProgress) {
        let unknown: HashSet<String> = {
            let book = self.orders.order_book();
            let unknown = book
                .orders()
                .filter(|order| order.state == OrderState::SentUnconfirmed);
            unknown.map(|order| order.request.symbol.clone()).collect()
        };
        for order in orders {
            let canceled_at = progress.cancel_time_by_order_id.get(&order.report.id);
            // This may be one of our orders whose response was lost.
            let is_own = unknown.contains(&order.symbol);
            if is_own || canceled_at.is_some_and(|at| at.elapsed() < CANCEL_RETRY_INTERVAL) {
                continue;
            }
            self.connection.broker.wait_for_rate_limit().await;
            if self.job_store.job_in_progress().is_none() {
                return;
            }
            // The next listing shows the result.
            let _ = self.connection.broker.cancel_order(&order.report.id).await;
            progress
                .cancel_time_by_order_id
                .insert(order.report.id.clone(), Instant::now());
        }
    }

    pub(super) fn orders_for_symbol(&self, symbol: &str) -> Vec<Order> {
        let book = self.orders.order_book();
        let orders = book.orders().filter(|order| order.request.symbol == symbol);
        orders.cloned().collect()
    }

    /// Places the order that closes a position. Returns a description of what the job then waits
    /// for.
    async fn close_position(
        &self,
        job: &FlattenJob,
        target: &PlannedPositionClose,
        number: u32,
    ) -> Result<String, JournalWriteError> {
        let (symbol, side) = (&target.position.symbol, target.position.closing_side());
        let request = OrderRequest {
            close_only: Some(true),
            send_deadline_ms: now_ms() + ORDER_SEND_TIMEOUT_MS,
            ..OrderRequest::new(symbol, side, OrderType::Market, target.closable_quantity)
        };
        // Aborting takes the same lock, so no order is placed after an abort.
        let _admission = self.risk_check_lock.lock().await;
        if self
            .job_store
            .job_in_progress()
            .is_none_or(|it| it.order_id_prefix != job.order_id_prefix)
        {
            return Ok("flattening was aborted".into());
        }
        match self
            .orders
            .place_order(
                &closing_order_id(&job.order_id_prefix, symbol, number),
                request,
            )
            .await
        {
            Err(OrderError::JournalWriteFailed(error)) => Err(error),
            Err(error) => Ok(format!("{symbol}: {error}")),
            Ok(order) => Ok(format!("order {} is not filled yet", order.id)),
        }
    }
}

/// Returns whether an order is a stop, or canceling it would cancel one.
pub(super) fn is_or_cancels_stop_order(order: &Order) -> bool {
    let has_active_exits =
        order.request.bracket_exits.is_some() && !order.filled_quantity.is_zero();
    order.is_exit_leg
        || order.request.order_type.is_stop()
        || order.request.oco_stop.is_some()
        || has_active_exits
}

/// Returns whether an order protects a position that will not be closed in full.
fn protects_retained_position(
    targets: &[PlannedPositionClose],
    symbol: &str,
    instrument: &Instrument,
    side: Option<Side>,
) -> bool {
    let mut retained = targets.iter().filter(|it| it.keep_open_reason.is_some());
    retained.any(|it| it.is_reduced_by_order(symbol, instrument, side))
}

/// Returns the symbols of the US stocks that the given own and external orders trade.
fn collect_stock_symbols(own: &[Order], external: &[ListedOrder]) -> HashSet<String> {
    let external = external.iter().filter(|it| it.instrument.is_tradable());
    let symbols = own
        .iter()
        .map(|it| &it.request.symbol)
        .chain(external.map(|it| &it.symbol));
    symbols.cloned().collect()
}
