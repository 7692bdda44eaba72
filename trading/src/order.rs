//! PURE: the state machine of one order: its request, what the broker has reported, and its next
//! action.
//!
//! An order's state is derived from its events. Each event is journaled before anything acts on it,
//! so replay restores the state after a restart. A missing response says nothing about whether the
//! broker has the order.

use rust_decimal::Decimal;
use tidings_trading_common::order_types::{OrderType, Side};

mod apply;
mod coverage;
mod events;
mod ids;
mod predecessors;
mod protection;
mod remedy;
mod schedule;
mod stored;

use coverage::CoverageState;
pub(crate) use events::{
    BrokerOrderStatus, CurrentOrderTerms, ExcessExit, Execution, ExitRemedy, FillTotals,
    ListedOrder, NotificationKind, OrderAction, OrderEvent, OrderNotification, OrderReport,
    OrderRequest, OrderState, OrderStreamUpdate, ReplaceRequest, ReplacementChainTotals,
};
pub(crate) use ids::{generate_order_id, may_be_assigned_by_broker, parse_client_id};
use predecessors::ReplacedBrokerOrder;
use protection::{ProtectionState, repeated_suffix};
use remedy::RemedyState;
pub(crate) use schedule::MAX_REQUEST_IN_FLIGHT_MS;

#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    pub(crate) id: String,
    /// Whether this is an exit (take-profit or stop-loss) of another order. The broker creates,
    /// cancels and resizes exits.
    pub(crate) is_exit_leg: bool,
    pub(crate) broker_capabilities: BrokerCapabilities,
    /// Broker id assigned by manual resolution.
    pub(crate) manually_resolved_broker_id: Option<String>,
    pub(crate) request: OrderRequest,
    /// The request as first submitted, if the order has changed since.
    original_request: Option<Box<OrderRequest>>,
    /// Requested replacement that has not taken effect yet.
    pub(crate) pending_replacement: Option<ReplaceRequest>,
    replace_requested_at: u64,
    /// Whether a cancel was sent in order to replace the order. From then on the replacement cannot
    /// be abandoned.
    is_canceling_for_replace: bool,
    /// Reason why the broker rejected an in-place modification.
    modify_rejection_reason: Option<String>,
    /// Whether the broker cannot modify this order in place, whatever the price. Not persisted.
    is_modify_unsupported: bool,
    /// Earlier broker orders that were replaced on behalf of this order, oldest first.
    replaced_orders: Vec<ReplacedBrokerOrder>,
    /// Quantity of the current broker order, once sent.
    sent_quantity: Option<Decimal>,
    pub(crate) state: OrderState,
    pub(crate) filled_quantity: Decimal,
    pub(crate) filled_cost: Decimal,
    /// Latest report from the broker.
    pub(crate) last_broker_report: Option<OrderReport>,
    /// Reason for the order's failure, or for needing review.
    pub(crate) failure_reason: Option<String>,
    pub(crate) is_cancel_requested: bool,
    pub(crate) created_at: u64,
    pub(crate) updated_at: u64,
    /// Number of times that the current broker order was sent.
    send_count: u32,
    pub(crate) sent_at: u64,
    /// Number of send attempts that never reached the broker.
    undelivered_send_count: u32,
    send_delay_reason: Option<String>,
    /// Time of the start since which the order must be looked up before it is sent. Not persisted.
    lookup_required_since: Option<u64>,
    /// Number of polls since the stream last hinted at a change. Not persisted.
    quiet_poll_count: u32,
    /// Time at which the broker reported the order as ended. A late fill may still follow.
    ended_at: Option<u64>,
    /// Time of the last broker request for this order. This and the next four fields schedule polls
    /// and cancels, and are not persisted.
    last_request_at: u64,
    poll_count: u32,
    cancel_sent_at: u64,
    needs_poll: bool,
    missing_at_broker_since: Option<u64>,
    /// Time of the last check that the position covers this order. The result is in
    /// `has_enough_shares_to_close`.
    position_checked_at: u64,
    has_enough_shares_to_close: bool,
    /// Time at which the order was declared not placed.
    declared_not_placed_at: u64,
    /// Reason why the broker rejected a repeated send. An earlier send may still have been
    /// accepted.
    resend_rejection_reason: Option<String>,
    /// Time at which the broker last confirmed that it has the order.
    broker_last_confirmed_at: u64,
    /// Fill totals that contradict earlier reports, and when they were first reported.
    pending_fill_correction: Option<(u64, FillTotals)>,
    /// Number of fill corrections applied.
    fill_correction_count: u32,
    coverage: CoverageState,
    remedy: RemedyState,
    protection: ProtectionState,
}

/// Broker features that affect order handling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BrokerCapabilities {
    /// Whether the broker deduplicates orders by client id. If not, an order is sent only once.
    pub(crate) deduplicates_by_client_id: bool,
    /// Whether selling more than is held opens a short position.
    pub(crate) allows_short_sales: bool,
}

impl Default for BrokerCapabilities {
    fn default() -> Self {
        Self {
            deduplicates_by_client_id: true,
            allows_short_sales: true,
        }
    }
}

impl Order {
    pub(crate) fn new(id: &str, request: OrderRequest, at: u64) -> Self {
        Self {
            id: id.to_owned(),
            request,
            created_at: at,
            updated_at: at,
            ..Self::default()
        }
    }

    /// Returns the client order id used at the broker. Each replacement gets a new one.
    pub(crate) fn client_id(&self) -> String {
        match self.replaced_orders.len() {
            0 => self.id.clone(),
            // Order ids cannot contain a slash, so this cannot collide.
            before => format!("{}/{}", self.id, before + 1),
        }
    }

    /// Returns the client id of the OCO stop leg, for brokers that require one.
    pub(crate) fn oco_stop_client_id(&self) -> String {
        format!("{}.loss", self.client_id())
    }

    /// Returns the quantity of the current broker order, which excludes its predecessors' fills.
    pub(crate) fn quantity(&self) -> Decimal {
        let remaining = || self.request.quantity - self.replaced_order_fills().quantity;
        self.sent_quantity.unwrap_or_else(remaining)
    }

    /// Returns the quantity for the pending replacement, which excludes the predecessors' fills.
    pub(crate) fn replacement_quantity(&self) -> Decimal {
        let pending_replace = self.pending_replacement.as_ref();
        pending_replace.map_or(self.request.quantity, |pending_replace| {
            pending_replace.quantity
        }) - self.replaced_order_fills().quantity
    }

    /// Returns the quantity that is not filled yet.
    pub(crate) fn remaining_quantity(&self) -> Decimal {
        (self.request.quantity - self.filled_quantity).max(Decimal::ZERO)
    }

    /// Returns the broker ids of the order, its predecessors and its exits.
    pub(crate) fn broker_ids(&self) -> impl Iterator<Item = &str> {
        let report = self
            .last_broker_report
            .iter()
            .flat_map(|report| report.exit_legs.iter().chain([report]));
        let before = self
            .replaced_orders
            .iter()
            .map(|predecessor| &*predecessor.last_report.id);
        before.chain(report.map(|report| &*report.id))
    }

    /// Returns the request as first submitted.
    pub(crate) fn original_request(&self) -> &OrderRequest {
        self.original_request.as_deref().unwrap_or(&self.request)
    }

    /// Returns whether this is a bracket or OCO order.
    pub(crate) fn has_exit_legs(&self) -> bool {
        self.request.bracket_exits.is_some() || self.request.oco_stop.is_some()
    }

    /// Updates the prices of the exit called `name` (`profit` or `loss`).
    pub(crate) fn set_exit_prices(&mut self, name: &str, kind: OrderType) {
        let mut request = self.request.clone();
        match (&mut request.bracket_exits, &mut request.oco_stop) {
            (Some(exits), _) if name == "profit" => exits.take_profit = kind,
            (Some(exits), _) => exits.stop_loss = kind,
            (None, Some(stop)) => *stop = kind,
            (None, None) => {}
        }
        if request != self.request {
            let original = std::mem::replace(&mut self.request, request);
            self.original_request.get_or_insert_with(|| original.into());
        }
    }

    /// Creates an `Order` for each exit. Their reports arrive in the `legs` of this order's
    /// reports.
    pub(crate) fn build_exit_orders(&self, at: u64) -> Vec<Self> {
        let exit_side = self.request.side.opposite();
        let exit_orders = self.request.bracket_exits;
        let exit_orders = exit_orders.map(|it| {
            [
                ("profit", it.take_profit, exit_side),
                ("loss", it.stop_loss, exit_side),
            ]
        });
        let stop = self
            .request
            .oco_stop
            .map(|stop| ("loss", stop, self.request.side));
        let exit = |(name, order_type, side)| {
            let request = OrderRequest {
                side,
                order_type,
                bracket_exits: None,
                oco_stop: None,
                close_only: None,
                ..self.request.clone()
            };
            Self {
                is_exit_leg: true,
                broker_capabilities: self.broker_capabilities,
                state: OrderState::SentUnconfirmed,
                ..Self::new(&format!("{}.{name}", self.id), request, at)
            }
        };
        exit_orders
            .into_iter()
            .flatten()
            .chain(stop)
            .map(exit)
            .collect()
    }

    /// Returns why the order cannot be replaced with `terms`, if it cannot.
    pub(crate) fn replace_blocked_reason(&self, terms: &ReplaceRequest) -> Option<&'static str> {
        let changes_quantity = terms.quantity != self.request.quantity;
        let other = self
            .last_broker_report
            .iter()
            .flat_map(|report| &report.exit_legs);
        let is_closing = self.request.oco_stop.is_some()
            && (!self.filled_quantity.is_zero()
                || other.map(|leg| leg.filled_quantity).any(|it| !it.is_zero()));
        match () {
            () if self.state.is_final() => Some("the order has ended"),
            () if self.is_cancel_requested => Some("the order is being canceled"),
            () if self.needs_lookup() => {
                Some("the order is being looked up at the broker after a restart; try again")
            }
            () if self.is_exit_leg && changes_quantity => {
                Some("an exit's quantity follows its entry order")
            }
            () if self.is_exit_leg && !self.filled_quantity.is_zero() => {
                Some("the order is partly filled")
            }
            () if terms.quantity <= self.filled_quantity => {
                Some("the requested quantity is already filled")
            }
            () if self.request.bracket_exits.is_some() && !self.filled_quantity.is_zero() => {
                Some("the order is partly filled, and its exits protect those shares")
            }
            () if is_closing => Some("the order is partly filled"),
            () => None,
        }
    }

    /// Returns whether two orders have the same terms, so that a broker without client ids cannot
    /// tell them apart.
    pub(crate) fn is_indistinguishable_from(&self, other: &Self) -> bool {
        let key = |order: &Self| {
            let request = &order.request;
            (request.side, request.order_type, order.quantity())
        };
        self.request.symbol == other.request.symbol && key(self) == key(other)
    }

    /// Returns whether `terms` equal the pending replacement or, without one, the current terms.
    pub(crate) fn is_redundant_replacement(&self, terms: &ReplaceRequest) -> bool {
        let current = (self.request.order_type, self.request.quantity);
        let target = self.pending_replacement.as_ref();
        let target = target.map_or(current, |target| (target.order_type, target.quantity));
        target == (terms.order_type, terms.quantity)
    }

    /// Returns whether the position must be checked to cover the order before it is sent. That
    /// applies to close-only orders, except sales at brokers without short sales.
    /// A replacement is exempt
    /// unless it is larger than the order that it replaces.
    pub(crate) fn needs_position_check(&self) -> bool {
        let is_larger = |predecessor: &ReplacedBrokerOrder| {
            self.quantity() > predecessor.quantity - predecessor.last_report.filled_quantity
        };
        let is_new = self.replaced_orders.last().is_none_or(is_larger);
        let may_open =
            self.broker_capabilities.allows_short_sales || self.request.side == Side::Buy;
        may_open && is_new && self.request.is_close_only()
    }

    /// Returns whether the order cannot open a position.
    pub(crate) fn is_close_only(&self) -> bool {
        self.is_exit_leg || self.request.is_close_only()
    }

    /// Returns when the broker reported the order as ended.
    pub(crate) fn ended_at(&self) -> Option<u64> {
        self.ended_at
    }

    /// Returns when the most recently replaced broker order ended, if there is one.
    pub(crate) fn last_replaced_order_ended_at(&self) -> Option<u64> {
        self.replaced_orders
            .last()
            .map(|predecessor| predecessor.ended_at)
    }

    /// Appends the cause of the delay, if known, to a missed-deadline message.
    pub(crate) fn append_send_delay_reason(&self, reason: &str) -> String {
        let cause = match self.state {
            OrderState::Working => self.modify_rejection_reason.as_ref(),
            _ => self.send_delay_reason.as_ref(),
        };
        cause.map_or_else(|| reason.to_owned(), |cause| format!("{reason}: {cause}"))
    }

    /// Returns whether the order must be canceled for a replacement, and that cancel has not
    /// started.
    pub(crate) fn needs_cancel_for_replace(&self) -> bool {
        self.pending_replacement.is_some()
            && !self.is_cancel_requested
            && !self.is_canceling_for_replace
    }

    /// Returns whether an OCO order being replaced has had its take-profit canceled but not yet its
    /// stop.
    pub(crate) fn awaits_oco_stop_cancel(&self) -> bool {
        let is_canceled = |report: &OrderReport| report.status == BrokerOrderStatus::Canceled;
        self.is_canceling_for_replace
            && self.state == OrderState::Working
            && self.last_broker_report.as_ref().is_some_and(is_canceled)
    }

    /// Returns whether this order is a stop that protects a position.
    pub(crate) fn is_protective_stop(&self) -> bool {
        self.request.order_type.is_stop() && self.request.bracket_exits.is_none()
    }

    /// Returns whether this order or its OCO leg is a protective stop.
    fn has_protective_stop(&self) -> bool {
        self.is_protective_stop() || self.request.oco_stop.is_some()
    }

    /// Returns the fills in `report` plus those of the earlier broker orders that this order
    /// replaced.
    fn fills_including_replaced_orders(&self, report: &OrderReport) -> FillTotals {
        self.replaced_order_fills() + report.fill_totals()
    }

    /// Returns the unique suffix of a fill notification's id: the cumulative quantity and the
    /// correction count.
    fn fill_notification_id_suffix(&self) -> String {
        match self.fill_correction_count {
            0 => self.filled_quantity.normalize().to_string(),
            correction_count => format!("{}~{correction_count}", self.filled_quantity.normalize()),
        }
    }

    fn mark_failed(&mut self, state: OrderState, reason: String, at: u64) -> OrderNotification {
        self.state = state;
        self.failure_reason = Some(reason.clone());
        let suffix = repeated_suffix("failed", self.protection.reopen_count);
        self.build_notification(&suffix, at, NotificationKind::Failed(reason))
    }

    fn build_notification(
        &self,
        suffix: &str,
        created_at: u64,
        kind: NotificationKind,
    ) -> OrderNotification {
        OrderNotification {
            id: format!("{}:{suffix}", self.id),
            order_id: self.id.clone(),
            created_at,
            kind,
        }
    }

    /// Makes `terms` the order's current terms.
    fn apply_replacement_terms(&mut self, terms: &ReplaceRequest) {
        self.original_request
            .get_or_insert_with(|| self.request.clone().into());
        self.request = OrderRequest {
            order_type: terms.order_type,
            quantity: terms.quantity,
            send_deadline_ms: terms.send_deadline_ms,
            ..self.request.clone()
        };
    }

    /// Returns whether the broker can apply `terms` in place. The order must be unfilled, since a
    /// partly filled one could trade twice. If only the price can change in place, it goes first,
    /// so that no stop is canceled for a price that the broker rejects.
    fn is_modifiable_in_place(&self, terms: &ReplaceRequest) -> bool {
        let is_same = (terms.quantity == self.request.quantity
            || self.is_resizable_to(terms)
            || terms.order_type != self.request.order_type)
            && terms.order_type.name() == self.request.order_type.name()
            && self.quantity() == self.request.quantity;
        let is_safe = self.is_exit_leg || self.has_protective_stop();
        // Reports do not include a trailing offset, so its modification could not be verified.
        let is_verifiable = terms.order_type.trail_offset().is_none()
            || terms.order_type == self.request.order_type && self.is_resizable_to(terms);
        is_same && is_verifiable && is_safe && self.filled_quantity.is_zero()
    }
}

const ONE_CENT: Decimal = Decimal::from_parts(1, 0, 0, false, 2);

/// Returns the cost of the shares filled between two totals. If the totals derive from rounded
/// average prices, their difference can be far from any real price, and the average price is used
/// instead.
fn incremental_fill_cost(before: FillTotals, after: FillTotals, is_average: bool) -> Decimal {
    let (quantity, cost) = (after.quantity - before.quantity, after.cost - before.cost);
    if !is_average || before.quantity.is_zero() || quantity.is_zero() {
        return cost;
    }
    // Each average may be off by half a cent.
    let max_error = (before.quantity + after.quantity) * ONE_CENT / Decimal::TWO;
    match max_error > quantity.abs() * ONE_CENT {
        true => after.cost / after.quantity * quantity,
        false => cost,
    }
}
