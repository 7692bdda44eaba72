//! PURE: one order: what was wanted, what is known of it, and what is to be done next.
//!
//! An order is what its events make of it. Each event is on the disk before anything follows from it, so
//! a restart knows what was known. That a request has no answer says nothing about the order.

use rust_decimal::Decimal;

use crate::order_types::{OrderType, Side};

mod apply;
mod events;
mod predecessors;
mod schedule;

pub(crate) use events::{
    BrokerStatus, CurrentTerms, Execution, FillTotals, ListedOrder, NotificationKind, OrderAction,
    OrderEvent, OrderNotification, OrderReport, OrderRequest, OrderState, ReplaceChain,
    ReplaceRequest, StreamUpdate,
};
use predecessors::Predecessor;
pub(crate) use schedule::MAX_IN_FLIGHT_MS;

#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    pub(crate) id: String,
    /// Whether it is an exit of another one. The broker made it: it ends it, and changes its quantity.
    pub(crate) is_leg: bool,
    /// What its broker can do.
    pub(crate) capabilities: BrokerCapabilities,
    /// The order at the broker that it is, as a person says.
    pub(crate) resolved_broker_id: Option<String>,
    pub(crate) request: OrderRequest,
    /// What was wanted at first, if something else was put in its place.
    original_request: Option<Box<OrderRequest>>,
    /// What is wanted in its place, and since when.
    pub(crate) pending_replace: Option<ReplaceRequest>,
    replace_requested_at: u64,
    /// Whether the broker was asked to end it for that: then there is no way back.
    is_canceling_for_replace: bool,
    /// Why the broker has not changed it in place.
    modify_error: Option<String>,
    /// The orders at the broker that it has been before.
    predecessors: Vec<Predecessor>,
    /// For how much the one was sent that it is now.
    sent_quantity: Option<Decimal>,
    pub(crate) state: OrderState,
    pub(crate) filled: Decimal,
    pub(crate) cost: Decimal,
    /// The last that the broker said.
    pub(crate) last_report: Option<OrderReport>,
    /// Why it failed.
    pub(crate) reason: Option<String>,
    pub(crate) cancel_requested: bool,
    pub(crate) created_at: u64,
    pub(crate) updated_at: u64,
    /// How often it was sent, and when at last.
    send_count: u32,
    pub(crate) sent_at: u64,
    /// How often it could not be sent, and why at last.
    unsent_count: u32,
    delay_reason: Option<String>,
    /// When the broker said that it has ended. A fill may still come.
    ended_at: Option<u64>,
    /// What is not kept: when the broker was last asked, and how often; when it was asked to cancel, and whether
    /// that was looked at; since when it says that there is no such order.
    polled_at: u64,
    poll_count: u32,
    cancel_sent_at: u64,
    needs_poll: bool,
    missing_since: Option<u64>,
    /// When it was last compared with what the account holds, and whether that allows it.
    cover_checked_at: u64,
    is_covered: bool,
    /// When it was given up.
    abandoned_at: u64,
    /// Since when it is asked whether there is something that it should guard, and when it was asked last.
    pub(crate) unprotected_checks: Option<(u64, u64)>,
    /// Why the broker rejected a request that was not the first.
    resend_rejection: Option<String>,
    /// When the broker last said that it has it.
    confirmed_at: u64,
    /// Since when the broker says less, or something else, than it had said of fills.
    pending_correction: Option<(u64, FillTotals)>,
    /// How often it was corrected.
    correction_count: u32,
    /// Whether its user was told that it leaves a position without a stop.
    pub(crate) unprotected_notified: bool,
}

/// What a broker can do with orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BrokerCapabilities {
    /// It takes the same order again as the same: if not, it is sent once.
    pub(crate) has_idempotent_orders: bool,
    /// It opens short positions where more is sold than held.
    pub(crate) allows_short_sales: bool,
}

impl Default for BrokerCapabilities {
    fn default() -> Self {
        Self {
            has_idempotent_orders: true,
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

    /// Its name at the broker. Another order in its place has another one.
    pub(crate) fn client_id(&self) -> String {
        match self.predecessors.len() {
            0 => self.id.clone(),
            // No id has a slash.
            before => format!("{}/{}", self.id, before + 1),
        }
    }

    /// The same of the stop that goes with it, where the broker wants a name for that.
    pub(crate) fn oco_stop_client_id(&self) -> String {
        format!("{}.loss", self.client_id())
    }

    /// For how much it is at the broker, or is to be sent: without what others have filled that it was before.
    pub(crate) fn quantity(&self) -> Decimal {
        let remaining = || self.request.quantity - self.predecessor_fills().quantity;
        self.sent_quantity.unwrap_or_else(remaining)
    }

    /// The same of what is wanted in its place.
    pub(crate) fn replacement_quantity(&self) -> Decimal {
        let pending_replace = self.pending_replace.as_ref();
        pending_replace.map_or(self.request.quantity, |pending_replace| {
            pending_replace.quantity
        }) - self.predecessor_fills().quantity
    }

    /// What of it may still be filled.
    pub(crate) fn remaining_quantity(&self) -> Decimal {
        (self.request.quantity - self.filled).max(Decimal::ZERO)
    }

    /// All orders at the broker that it is or has been, with its exits.
    pub(crate) fn broker_ids(&self) -> impl Iterator<Item = &str> {
        let report = self
            .last_report
            .iter()
            .flat_map(|report| report.legs.iter().chain([report]));
        let before = self
            .predecessors
            .iter()
            .map(|predecessor| &*predecessor.report.id);
        before.chain(report.map(|report| &*report.id))
    }

    /// What was asked for under this id.
    pub(crate) fn original_request(&self) -> &OrderRequest {
        self.original_request.as_deref().unwrap_or(&self.request)
    }

    /// Whether other orders close what it opens or holds.
    pub(crate) fn has_exits(&self) -> bool {
        self.request.exits.is_some() || self.request.oco_stop.is_some()
    }

    /// Takes in what the exit of this name is like.
    pub(crate) fn set_exit(&mut self, name: &str, kind: OrderType) {
        let mut request = self.request.clone();
        match (&mut request.exits, &mut request.oco_stop) {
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

    /// The exits of this order, as orders; what the broker says of them is in `legs` of its views.
    pub(crate) fn exit_orders(&self, at: u64) -> Vec<Self> {
        let exit_side = self.request.side.opposite();
        let exit_orders = self.request.exits;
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
        let exit = |(name, kind, side)| {
            let request = OrderRequest {
                side,
                kind,
                exits: None,
                oco_stop: None,
                close_only: None,
                ..self.request.clone()
            };
            Self {
                is_leg: true,
                capabilities: self.capabilities,
                state: OrderState::Unknown,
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

    /// Why nothing else can be put in its place, if that is so.
    pub(crate) fn replace_blocker(&self, terms: &ReplaceRequest) -> Option<&'static str> {
        let changes_quantity = terms.quantity != self.request.quantity;
        let other = self.last_report.iter().flat_map(|report| &report.legs);
        let is_closing = self.request.oco_stop.is_some()
            && (!self.filled.is_zero() || other.map(|leg| leg.filled).any(|it| !it.is_zero()));
        match () {
            () if self.state.is_final() => Some("it has ended"),
            () if self.cancel_requested => Some("it is to be canceled"),
            () if self.is_leg && changes_quantity => {
                Some("exits are for what their entry has bought")
            }
            () if self.is_leg && !self.filled.is_zero() => Some("a part of it is filled"),
            () if terms.quantity <= self.filled => Some("as much is filled already"),
            () if self.request.exits.is_some() && !self.filled.is_zero() => {
                Some("a part of it is filled, and its exits guard that part")
            }
            () if is_closing => Some("a part of it is filled"),
            () => None,
        }
    }

    /// Whether it asks for the same as another one, so that a broker without names cannot tell them apart.
    pub(crate) fn is_indistinguishable_from(&self, other: &Self) -> bool {
        let key = |order: &Self| {
            let request = &order.request;
            (request.side, request.kind, order.quantity())
        };
        self.request.symbol == other.request.symbol && key(self) == key(other)
    }

    /// Whether these terms are those that it has, or is to have.
    pub(crate) fn already_targets(&self, terms: &ReplaceRequest) -> bool {
        let current = (self.request.kind, self.request.quantity);
        let target = self.pending_replace.as_ref();
        let target = target.map_or(current, |target| (target.kind, target.quantity));
        target == (terms.kind, terms.quantity)
    }

    /// Whether it must be compared with what is held before it is sent: a sale closes that only, unless its user says
    /// otherwise. One with exits opens a position. Who replaces an order has been compared before.
    pub(crate) fn needs_cover_check(&self) -> bool {
        let is_larger = |predecessor: &Predecessor| {
            self.quantity() > predecessor.quantity - predecessor.report.filled
        };
        let is_new = self.predecessors.last().is_none_or(is_larger);
        self.capabilities.allows_short_sales && is_new && self.request.only_closes()
    }

    /// Whether it cannot open a position.
    pub(crate) fn only_closes(&self) -> bool {
        self.is_leg || self.request.only_closes()
    }

    /// When the broker said that it has ended.
    pub(crate) fn ended_at(&self) -> Option<u64> {
        self.ended_at
    }

    /// Since when it is to take the place of another one.
    pub(crate) fn replaced_at(&self) -> Option<u64> {
        self.predecessors
            .last()
            .map(|predecessor| predecessor.ended_at)
    }

    /// Why it is not done in time, with what has kept it.
    pub(crate) fn with_delay_reason(&self, reason: &str) -> String {
        let cause = match self.state {
            OrderState::Working => self.modify_error.as_ref(),
            _ => self.delay_reason.as_ref(),
        };
        cause.map_or_else(|| reason.to_owned(), |cause| format!("{reason}: {cause}"))
    }

    /// Whether its end is wanted only for another one in its place, and the broker was not asked for it yet.
    pub(crate) fn needs_cancel_for_replace(&self) -> bool {
        self.pending_replace.is_some() && !self.cancel_requested && !self.is_canceling_for_replace
    }

    /// Whether it has ended at the broker for another pair, and the stop that goes with it has not.
    pub(crate) fn awaits_oco_stop_cancel(&self) -> bool {
        let is_canceled = |report: &OrderReport| report.status == BrokerStatus::Canceled;
        self.is_canceling_for_replace
            && self.state == OrderState::Working
            && self.last_report.as_ref().is_some_and(is_canceled)
    }

    /// Whether it stops the loss of a position.
    fn is_protective_stop(&self) -> bool {
        self.request.kind.is_stop() && self.request.exits.is_none()
    }

    /// The same of it and the stop that goes with it.
    fn has_protective_stop(&self) -> bool {
        self.is_protective_stop() || self.request.oco_stop.is_some()
    }

    /// All that is filled, if the broker's view is right.
    fn total_fills(&self, report: &OrderReport) -> FillTotals {
        self.predecessor_fills() + report.fills()
    }

    /// Says how much is filled, and is never the same again.
    fn fill_key(&self) -> String {
        match self.correction_count {
            0 => self.filled.normalize().to_string(),
            correction_count => format!("{}~{correction_count}", self.filled.normalize()),
        }
    }

    fn fail(&mut self, state: OrderState, reason: String, at: u64) -> OrderNotification {
        self.state = state;
        self.reason = Some(reason.clone());
        self.notification("failed", at, NotificationKind::Failed(reason))
    }

    fn notification(&self, suffix: &str, at: u64, kind: NotificationKind) -> OrderNotification {
        OrderNotification {
            id: format!("{}:{suffix}", self.id),
            order: self.id.clone(),
            at,
            kind,
        }
    }

    /// Is wanted as this from now on.
    fn adopt_terms(&mut self, terms: &ReplaceRequest) {
        self.original_request
            .get_or_insert_with(|| self.request.clone().into());
        self.request = OrderRequest {
            kind: terms.kind,
            quantity: terms.quantity,
            valid_until: terms.valid_until,
            ..self.request.clone()
        };
    }

    /// The same kind of order with other prices, which the broker can put in the place of the old ones. What is filled
    /// in part it may trade twice.
    fn is_modifiable_in_place(&self, terms: &ReplaceRequest) -> bool {
        let is_same = terms.quantity == self.request.quantity
            && terms.kind.name() == self.request.kind.name()
            && self.quantity() == self.request.quantity;
        let closes = self.request.side == Side::Sell && self.is_protective_stop();
        let is_safe = self.is_leg || self.request.oco_stop.is_some() || closes;
        // How far a price may go is not in the broker's views.
        let is_verifiable = terms.kind.trail().is_none();
        is_same && is_verifiable && is_safe && self.filled.is_zero()
    }
}

const CENT: Decimal = Decimal::from_parts(1, 0, 0, false, 2);

/// What a part of an order has cost: the difference between two sums, unless these are reckoned from averages that
/// have been rounded. Then it may be far from any price of that day, and the average is nearer.
fn incremental_cost(before: FillTotals, after: FillTotals, is_average: bool) -> Decimal {
    let (quantity, cost) = (after.quantity - before.quantity, after.cost - before.cost);
    if !is_average || before.quantity.is_zero() || quantity.is_zero() {
        return cost;
    }
    // Each average may be off by half a cent.
    let max_error = (before.quantity + after.quantity) * CENT / Decimal::TWO;
    match max_error > quantity.abs() * CENT {
        true => after.cost / after.quantity * quantity,
        false => cost,
    }
}
