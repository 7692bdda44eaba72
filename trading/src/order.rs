//! PURE: one order: what was wanted, what is known of it, and what is to be done next.
//!
//! An order is what its events make of it. Each event is on the disk before anything follows from it, so
//! a restart knows what was known. That a request has no answer says nothing about the order.

use rust_decimal::Decimal;

use crate::order_types::{Kind, Side};

mod apply;
mod events;
mod predecessors;
mod schedule;

pub(crate) use events::{
    Event, Fills, Listed, News, NewsKind, Now, Replaced, Standing, State, Step, Terms, Touched,
    Traded, View, Wish,
};
use predecessors::Former;
pub(crate) use schedule::LATE;

#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    pub(crate) id: String,
    /// Whether it is an exit of another one. The broker made it: it ends it, and changes its quantity.
    pub(crate) is_leg: bool,
    /// What its broker can do.
    pub(crate) capabilities: Capabilities,
    /// The order at the broker that it is, as a person says.
    pub(crate) chosen: Option<String>,
    pub(crate) wish: Wish,
    /// What was wanted at first, if something else was put in its place.
    first: Option<Box<Wish>>,
    /// What is wanted in its place, and since when.
    pub(crate) wants: Option<Terms>,
    wanted: u64,
    /// Whether the broker was asked to end it for that: then there is no way back.
    is_ending: bool,
    /// Why the broker has not changed it in place.
    unchanged: Option<String>,
    /// The orders at the broker that it has been before.
    former: Vec<Former>,
    /// For how much the one was sent that it is now.
    share: Option<Decimal>,
    pub(crate) state: State,
    pub(crate) filled: Decimal,
    pub(crate) cost: Decimal,
    /// The last that the broker said.
    pub(crate) seen: Option<View>,
    /// Why it failed.
    pub(crate) reason: Option<String>,
    pub(crate) wants_cancel: bool,
    pub(crate) created: u64,
    pub(crate) updated: u64,
    /// How often it was sent, and when at last.
    sends: u32,
    pub(crate) sent: u64,
    /// How often it could not be sent, and why at last.
    unsent: u32,
    delay: Option<String>,
    /// When the broker said that it has ended. A fill may still come.
    ended: Option<u64>,
    /// What is not kept: when the broker was last asked, and how often; when it was asked to cancel, and whether
    /// that was looked at; since when it says that there is no such order.
    asked: u64,
    tries: u32,
    canceled: u64,
    must_look: bool,
    absent: Option<u64>,
    /// When it was last compared with what the account holds, and whether that allows it.
    compared: u64,
    is_covered: bool,
    /// When it was given up.
    gone: u64,
    /// Since when it is asked whether there is something that it should guard, and when it was asked last.
    pub(crate) doubted: Option<(u64, u64)>,
    /// Why the broker rejected a request that was not the first.
    rejected: Option<String>,
    /// When the broker last said that it has it.
    there: u64,
    /// Since when the broker says less, or something else, than it had said of fills.
    odd: Option<(u64, Fills)>,
    /// How often it was corrected.
    corrections: u32,
    /// Whether its user was told that it leaves a position without a stop.
    pub(crate) has_warned: bool,
}

/// What a broker can do with orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capabilities {
    /// It takes the same order again as the same: if not, it is sent once.
    pub(crate) is_repeatable: bool,
    /// It opens short positions where more is sold than held.
    pub(crate) sells_short: bool,
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            is_repeatable: true,
            sells_short: true,
        }
    }
}

impl Order {
    pub(crate) fn new(id: &str, wish: Wish, at: u64) -> Self {
        Self {
            id: id.to_owned(),
            wish,
            created: at,
            updated: at,
            ..Self::default()
        }
    }

    /// Its name at the broker. Another order in its place has another one.
    pub(crate) fn name(&self) -> String {
        match self.former.len() {
            0 => self.id.clone(),
            // No id has a slash.
            before => format!("{}/{}", self.id, before + 1),
        }
    }

    /// The same of the stop that goes with it, where the broker wants a name for that.
    pub(crate) fn stop_name(&self) -> String {
        format!("{}.loss", self.name())
    }

    /// For how much it is at the broker, or is to be sent: without what others have filled that it was before.
    pub(crate) fn quantity(&self) -> Decimal {
        let left = || self.wish.quantity - self.earlier().quantity;
        self.share.unwrap_or_else(left)
    }

    /// The same of what is wanted in its place.
    pub(crate) fn wanted_quantity(&self) -> Decimal {
        let wants = self.wants.as_ref();
        wants.map_or(self.wish.quantity, |wants| wants.quantity) - self.earlier().quantity
    }

    /// What of it may still be filled.
    pub(crate) fn left(&self) -> Decimal {
        (self.wish.quantity - self.filled).max(Decimal::ZERO)
    }

    /// All orders at the broker that it is or has been, with its exits.
    pub(crate) fn broker_ids(&self) -> impl Iterator<Item = &str> {
        let seen = self
            .seen
            .iter()
            .flat_map(|seen| seen.legs.iter().chain([seen]));
        let before = self.former.iter().map(|former| &*former.view.id);
        before.chain(seen.map(|seen| &*seen.id))
    }

    /// What was asked for under this id.
    pub(crate) fn first_wish(&self) -> &Wish {
        self.first.as_deref().unwrap_or(&self.wish)
    }

    /// Whether other orders close what it opens or holds.
    pub(crate) fn has_exits(&self) -> bool {
        self.wish.exits.is_some() || self.wish.or_stop.is_some()
    }

    /// Takes in what the exit of this name is like.
    pub(crate) fn has_exit(&mut self, name: &str, kind: Kind) {
        let mut wish = self.wish.clone();
        match (&mut wish.exits, &mut wish.or_stop) {
            (Some(exits), _) if name == "profit" => exits.profit = kind,
            (Some(exits), _) => exits.loss = kind,
            (None, Some(stop)) => *stop = kind,
            (None, None) => {}
        }
        if wish != self.wish {
            let first = std::mem::replace(&mut self.wish, wish);
            self.first.get_or_insert_with(|| first.into());
        }
    }

    /// The exits of this order, as orders; what the broker says of them is in `legs` of its views.
    pub(crate) fn exits(&self, at: u64) -> Vec<Self> {
        let back = self.wish.side.other();
        let exits = self.wish.exits;
        let exits = exits.map(|it| [("profit", it.profit, back), ("loss", it.loss, back)]);
        let stop = self.wish.or_stop.map(|stop| ("loss", stop, self.wish.side));
        let exit = |(name, kind, side)| {
            let wish = Wish {
                side,
                kind,
                exits: None,
                or_stop: None,
                close_only: None,
                ..self.wish.clone()
            };
            Self {
                is_leg: true,
                capabilities: self.capabilities,
                state: State::Unknown,
                ..Self::new(&format!("{}.{name}", self.id), wish, at)
            }
        };
        exits.into_iter().flatten().chain(stop).map(exit).collect()
    }

    /// Why nothing else can be put in its place, if that is so.
    pub(crate) fn is_fixed(&self, terms: &Terms) -> Option<&'static str> {
        let is_more = terms.quantity != self.wish.quantity;
        let other = self.seen.iter().flat_map(|seen| &seen.legs);
        let is_closing = self.wish.or_stop.is_some()
            && (!self.filled.is_zero() || other.map(|leg| leg.filled).any(|it| !it.is_zero()));
        match () {
            () if self.state.is_final() => Some("it has ended"),
            () if self.wants_cancel => Some("it is to be canceled"),
            () if self.is_leg && is_more => Some("exits are for what their entry has bought"),
            () if self.is_leg && !self.filled.is_zero() => Some("a part of it is filled"),
            () if terms.quantity <= self.filled => Some("as much is filled already"),
            () if self.wish.exits.is_some() && !self.filled.is_zero() => {
                Some("a part of it is filled, and its exits guard that part")
            }
            () if is_closing => Some("a part of it is filled"),
            () => None,
        }
    }

    /// Whether it asks for the same as another one, so that a broker without names cannot tell them apart.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let essence = |order: &Self| {
            let wish = &order.wish;
            (wish.side, wish.kind, order.quantity())
        };
        self.wish.symbol == other.wish.symbol && essence(self) == essence(other)
    }

    /// Whether these terms are those that it has, or is to have.
    pub(crate) fn is_meant(&self, terms: &Terms) -> bool {
        let wish = (self.wish.kind, self.wish.quantity);
        let wanted = self.wants.as_ref();
        let wanted = wanted.map_or(wish, |wanted| (wanted.kind, wanted.quantity));
        wanted == (terms.kind, terms.quantity)
    }

    /// Whether it must be compared with what is held before it is sent: a sale closes that only, unless its user says
    /// otherwise. One with exits opens a position. Who replaces an order has been compared before.
    pub(crate) fn may_not_open(&self) -> bool {
        let is_more = |former: &Former| self.quantity() > former.quantity - former.view.filled;
        let is_new = self.former.last().is_none_or(is_more);
        self.capabilities.sells_short && is_new && self.wish.only_closes()
    }

    /// Whether it cannot open a position.
    pub(crate) fn only_closes(&self) -> bool {
        self.is_leg || self.wish.only_closes()
    }

    /// When the broker said that it has ended.
    pub(crate) fn ended(&self) -> Option<u64> {
        self.ended
    }

    /// Since when it is to take the place of another one.
    pub(crate) fn took_over(&self) -> Option<u64> {
        self.former.last().map(|former| former.ended)
    }

    /// Why it is not done in time, with what has kept it.
    pub(crate) fn too_late(&self, why: &str) -> String {
        let kept = match self.state {
            State::Working => self.unchanged.as_ref(),
            _ => self.delay.as_ref(),
        };
        kept.map_or_else(|| why.to_owned(), |kept| format!("{why}: {kept}"))
    }

    /// Whether its end is wanted only for another one in its place, and the broker was not asked for it yet.
    pub(crate) fn begins_to_end(&self) -> bool {
        self.wants.is_some() && !self.wants_cancel && !self.is_ending
    }

    /// Whether it has ended at the broker for another pair, and the stop that goes with it has not.
    pub(crate) fn waits_for_stop(&self) -> bool {
        let ended = |seen: &View| seen.standing == Standing::Canceled;
        self.is_ending && self.state == State::Working && self.seen.as_ref().is_some_and(ended)
    }

    /// Whether it stops the loss of a position.
    fn is_guard(&self) -> bool {
        self.wish.kind.is_stop() && self.wish.exits.is_none()
    }

    /// The same of it and the stop that goes with it.
    fn has_guard(&self) -> bool {
        self.is_guard() || self.wish.or_stop.is_some()
    }

    /// All that is filled, if the broker's view is right.
    fn fills(&self, view: &View) -> Fills {
        self.earlier() + view.fills()
    }

    /// Says how much is filled, and is never the same again.
    fn so_far(&self) -> String {
        match self.corrections {
            0 => self.filled.normalize().to_string(),
            corrections => format!("{}~{corrections}", self.filled.normalize()),
        }
    }

    fn fail(&mut self, state: State, why: String, at: u64) -> News {
        self.state = state;
        self.reason = Some(why.clone());
        self.news("failed", at, NewsKind::Failed(why))
    }

    fn news(&self, name: &str, at: u64, what: NewsKind) -> News {
        News {
            id: format!("{}:{name}", self.id),
            order: self.id.clone(),
            at,
            what,
        }
    }

    /// Is wanted as this from now on.
    fn take(&mut self, terms: &Terms) {
        self.first.get_or_insert_with(|| self.wish.clone().into());
        self.wish = Wish {
            kind: terms.kind,
            quantity: terms.quantity,
            valid_until: terms.valid_until,
            ..self.wish.clone()
        };
    }

    /// The same kind of order with other prices, which the broker can put in the place of the old ones. What is filled
    /// in part it may trade twice.
    fn is_changeable(&self, terms: &Terms) -> bool {
        let is_same = terms.quantity == self.wish.quantity
            && terms.kind.name() == self.wish.kind.name()
            && self.quantity() == self.wish.quantity;
        let closes = self.wish.side == Side::Sell && self.is_guard();
        let is_safe = self.is_leg || self.wish.or_stop.is_some() || closes;
        // How far a price may go is not in the broker's views.
        let is_seen = terms.kind.trail().is_none();
        is_same && is_seen && is_safe && self.filled.is_zero()
    }
}

const CENT: Decimal = Decimal::from_parts(1, 0, 0, false, 2);

/// What a part of an order has cost: the difference between two sums, unless these are reckoned from averages that
/// have been rounded. Then it may be far from any price of that day, and the average is nearer.
fn cost_of_part(before: Fills, after: Fills, is_average: bool) -> Decimal {
    let (quantity, cost) = (after.quantity - before.quantity, after.cost - before.cost);
    if !is_average || before.quantity.is_zero() || quantity.is_zero() {
        return cost;
    }
    // Each average may be off by half a cent.
    let doubt = (before.quantity + after.quantity) * CENT / Decimal::TWO;
    match doubt > quantity.abs() * CENT {
        true => after.cost / after.quantity * quantity,
        false => cost,
    }
}
