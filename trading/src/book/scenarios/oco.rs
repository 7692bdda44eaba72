//! Random runs of orders that close a position, of which one ends the other. Each broker has its
//! own way with them; stops are moved, parts are filled, answers are lost, and the program dies in
//! between.

use super::*;
use crate::{
    order::Replaced,
    order_types::{Exits, TimeInForce, limit_at, stop_at},
};

const COURSES: u64 = 1_000;
/// Whoever has lost his stop hears of it in this time, in ms.
const SOON: u64 = 600_000;
/// So long after the one exit is filled, the other is canceled even if the broker does not do that, in ms.
const DROPPED: u64 = 300_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Broker {
    /// It replaces an order by another, and says which. What one exit has filled it takes from the other.
    #[default]
    Alpaca,
    /// It changes an order in place, and may forget that it belonged to another.
    Interactive,
    /// It knows no names, replaces both exits at once without saying by what, and ends the one for a part of the other.
    Schwab,
}

/// An order at the broker.
#[derive(Clone, Debug, Default)]
struct There {
    name: String,
    kind: Kind,
    side: Side,
    quantity: i64,
    filled: i64,
    standing: Standing,
    /// What it was before has filled so much.
    before: i64,
    /// The one in its place.
    next: Option<usize>,
    /// Whether it waits for its entry.
    waits: bool,
}

#[derive(Default)]
struct Course {
    broker: Broker,
    chance: Rng,
    now: u64,
    book: Book,
    journal: Vec<Record>,
    there: Vec<There>,
    /// Those of them that are in force: the entry, if there is one, the profit, and the stop.
    group: Vec<usize>,
    /// Since when one of the exits is open though the other is filled.
    loose: Option<u64>,
    /// Whether the broker has forgotten that they belong together.
    is_torn: bool,
    /// Shares that the account has.
    held: i64,
    bare: Option<u64>,
    told: Vec<News>,
    is_calm: bool,
}

impl Course {
    fn new(broker: Broker, seed: u64, is_pair: bool) -> Self {
        let mut course = Self {
            broker,
            chance: Rng::with_seed(seed),
            now: 1_000_000,
            held: if is_pair { SHARES } else { 0 },
            ..Self::default()
        };
        course.dies();
        let (profit, loss) = (limit_at(130), stop_at(90));
        let (side, kind) = match is_pair {
            true => (Side::Sell, profit),
            false => (Side::Buy, Kind::Market),
        };
        let wish = Wish {
            holds: TimeInForce::UntilCanceled,
            exits: (!is_pair).then_some(Exits { profit, loss }),
            or_stop: is_pair.then_some(loss),
            valid_until: course.now + 100_000,
            ..Wish::new("AAPL", side, kind, SHARES)
        };
        course.record("x", Event::Wanted(wish));
        course
    }

    fn record(&mut self, order: &str, event: Event) {
        let record = Record {
            at: self.now,
            account: String::new(),
            order: order.to_owned(),
            event,
        };
        self.book.apply(&record);
        self.journal.push(record);
    }

    fn dies(&mut self) {
        self.book = book(self.broker != Broker::Schwab);
        self.book.capabilities.sells_short = self.broker != Broker::Schwab;
        self.journal
            .iter()
            .for_each(|record| self.book.apply(record));
        self.book.loaded(self.now);
    }

    fn fails(&mut self, of: u32) -> bool {
        !self.is_calm && self.chance.u32(0..of) == 0
    }

    /// One order at the broker, by itself.
    fn view(&self, at: usize) -> View {
        let it = &self.there[at];
        View {
            id: at.to_string(),
            standing: it.standing,
            status: format!("{:?}", it.standing),
            filled: it.filled.into(),
            cost: (it.filled * 10).into(),
            now: Some(Now {
                quantity: it.quantity.into(),
                limit: it.kind.limit(),
                stop: it.kind.stop(),
            }),
            ..View::default()
        }
    }

    /// The last that has taken the place of one.
    fn last(&self, mut at: usize) -> usize {
        while let Some(next) = self.there[at].next {
            at = next;
        }
        at
    }

    /// The same as this broker tells it to somebody who knows that order.
    fn told_of(&self, at: usize) -> View {
        let last = self.last(at);
        let view = self.view(last);
        let it = &self.there[last];
        match self.broker {
            _ if last == at && it.before == 0 => view,
            Broker::Schwab => View {
                after: (last != at).then(|| self.view(at).into()),
                ..view
            },
            Broker::Alpaca | Broker::Interactive => {
                let now = view.now.clone().unwrap();
                let replaced = Replaced {
                    filled: it.before.into(),
                    cost: (it.before * 10).into(),
                    quantity: now.quantity + Decimal::from(it.before),
                    limit: now.limit,
                    stop: now.stop,
                };
                View {
                    filled: view.filled + replaced.filled,
                    cost: view.cost + replaced.cost,
                    replaced: Some(replaced.into()),
                    ..view
                }
            }
        }
    }

    fn arrives(&mut self, name: &str) {
        if self.there.iter().any(|it| it.name == name) {
            assert_ne!(self.broker, Broker::Schwab, "{name} is there twice");
            return;
        }
        let order = self.book.order("x").unwrap();
        let (wish, quantity) = (order.wish.clone(), order.quantity().try_into().unwrap());
        let new = |kind, side, waits, name: &str| There {
            name: name.to_owned(),
            kind,
            side,
            quantity,
            waits,
            ..There::default()
        };
        let mut group = vec![new(wish.kind, wish.side, false, name)];
        if let Some(Exits { profit, loss }) = wish.exits {
            let back = wish.side.other();
            group.extend([profit, loss].map(|kind| new(kind, back, true, "")));
        }
        group.extend(wish.or_stop.map(|kind| new(kind, wish.side, false, "")));
        self.group = (self.there.len()..).take(group.len()).collect();
        self.there.extend(group);
        (self.is_torn, self.loose) = (false, None);
    }

    fn sends(&mut self) {
        let name = self.book.order("x").unwrap().name();
        self.record("x", Event::Sending);
        if self.fails(8) {
            return self.dies();
        }
        if !self.fails(8) {
            self.arrives(&name);
        }
        if self.fails(6) {
            return self.dies();
        }
        if !self.fails(4) {
            self.looks("x");
        }
    }

    fn looks(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let known = order.seen.clone();
        let by_name = || {
            let name = order.name();
            self.there.iter().position(|it| it.name == name)
        };
        let at = known.as_ref().map(|seen| seen.id.parse().unwrap());
        let at: Option<usize> = at.or_else(by_name);
        let mut view = at.map(|at| self.told_of(at));
        if let Some(view) = view.as_mut().filter(|_| order.has_exits()) {
            let old = known.map(|seen| seen.legs).unwrap_or_default();
            let all: Vec<usize> = match old.is_empty() {
                true => self.group[1..].to_vec(),
                false => old.iter().map(|leg| leg.id.parse().unwrap()).collect(),
            };
            let is_old = self.broker == Broker::Interactive && order.wish.exits.is_some();
            view.legs = match is_old && !old.is_empty() {
                // Exits are looked at by themselves.
                true => old,
                false => all.iter().map(|at| self.told_of(*at)).collect(),
            };
        }
        let is_moved = view.as_ref().is_some_and(|view| view.after.is_some());
        if is_moved && self.fails(3) {
            // Its list lags behind.
            return;
        }
        if let Some(event) = self.book.looked(id, view, self.now) {
            self.record(id, event);
        }
    }

    fn recalls(&mut self, id: &str, which: usize) {
        let former = self.book.order(id).unwrap().recalled(which).unwrap();
        let at = former.seen.unwrap().id.parse().unwrap();
        let view = Some(self.view(at));
        if let Some(event) = self.book.recalled(id, which, view, self.now) {
            self.record(id, event);
        }
    }

    /// Asks the broker for another price.
    fn changes(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let (kind, quantity) = (order.wants.as_ref().unwrap().kind, order.wanted_quantity());
        let at: usize = order.seen.as_ref().unwrap().id.parse().unwrap();
        let is_good = |at: &usize| {
            let it = &self.there[*at];
            it.standing == Standing::Open && it.filled == 0
        };
        let group: Vec<usize> = match self.broker {
            Broker::Schwab => {
                let is_opened = |at: &usize| self.there[*at].side == Side::Buy && !is_good(at);
                let group = self.group.iter().copied();
                group.filter(|at| !is_opened(at)).collect()
            }
            _ => vec![at],
        };
        if !group.iter().all(is_good) || quantity <= Decimal::ZERO || self.fails(6) {
            return self.book.is_unchanged(id, "not now".into());
        }
        if self.fails(6) {
            // It never arrives.
            return;
        }
        for old in group {
            let mut new = self.there[old].clone();
            if old == at {
                new.kind = kind;
            }
            if self.broker == Broker::Interactive {
                self.is_torn |= !new.waits && self.fails(4);
                self.there[old] = new;
                continue;
            }
            if self.broker == Broker::Schwab {
                new.quantity = quantity.try_into().unwrap();
            }
            let next = self.there.len();
            self.there.push(new);
            (self.there[old].next, self.there[old].standing) = (Some(next), Standing::Replaced);
            let its = self.group.iter_mut().filter(|at| **at == old);
            its.for_each(|at| *at = next);
        }
        if self.fails(6) {
            self.dies();
        }
    }

    fn end(&mut self, at: usize, standing: Standing) {
        if self.there[at].standing == Standing::Open {
            self.there[at].standing = standing;
        }
    }

    fn cancels(&mut self, id: &str) {
        if self.book.order(id).unwrap().begins_to_end() {
            self.record(id, Event::Ending);
        }
        if self.fails(4) {
            return;
        }
        let seen = self.book.order(id).unwrap().seen.clone().unwrap();
        let at: usize = seen.id.parse().unwrap();
        let was_open = self.there[at].standing == Standing::Open;
        self.end(at, Standing::Canceled);
        if was_open && !self.is_torn {
            let is_entry = self.there[at].side == Side::Buy;
            let exits = self.exits();
            let others = exits
                .into_iter()
                .filter(|it| is_entry || self.group.contains(&at) && *it != at);
            let others: Vec<usize> = others.collect();
            others
                .into_iter()
                .for_each(|at| self.end(at, Standing::Canceled));
        }
    }

    fn exits(&self) -> Vec<usize> {
        let group = self.group.iter().copied();
        group
            .filter(|at| self.there[*at].side == Side::Sell)
            .collect()
    }

    fn trades(&mut self) {
        for at in self.group.clone() {
            let it = &self.there[at];
            let is_open = it.standing == Standing::Open && !it.waits;
            let left = it.quantity - it.filled;
            let is_due = self.loose.is_none_or(|since| self.now > since + DROPPED);
            let is_now = self.is_calm || self.chance.u32(0..12) == 0;
            if !is_open || !is_due || !is_now {
                continue;
            }
            let is_whole = self.is_torn || self.chance.bool();
            let quantity = if is_whole {
                left
            } else {
                self.chance.i64(1..=left)
            };
            let it = &mut self.there[at];
            it.filled += quantity;
            let is_filled = it.filled == it.quantity;
            if is_filled {
                it.standing = Standing::Filled;
            }
            if it.side == Side::Buy {
                self.held += quantity;
                for at in self.exits().into_iter().filter(|_| is_filled) {
                    self.there[at].waits = false;
                }
                continue;
            }
            self.held -= quantity;
            assert!(self.held >= 0, "more is sold than held: {:?}", self.there);
            for other in self.exits().into_iter().filter(|other| *other != at) {
                let is_open = self.there[other].standing == Standing::Open;
                match self.is_torn {
                    true if is_open => self.loose = Some(self.now),
                    _ if is_filled || self.broker == Broker::Schwab => {
                        self.end(other, Standing::Canceled);
                    }
                    _ if is_open => self.there[other].quantity -= quantity,
                    _ => {}
                }
            }
        }
        if self.fails(2_000) {
            // It is evening.
            self.exits()
                .into_iter()
                .for_each(|at| self.end(at, Standing::Expired));
        }
    }

    /// What the user may want.
    fn wants(&mut self) {
        let id = ["x", "x.profit", "x.loss"][self.chance.usize(0..3)];
        let Some(order) = self.book.order(id).filter(|it| !it.state.is_final()) else {
            return;
        };
        let price = self.chance.i64(1..=9);
        let terms = Terms {
            kind: order
                .wish
                .kind
                .at(Some((85 + price).into()), Some((125 + price).into())),
            quantity: order.wish.quantity,
            valid_until: self.now + self.chance.u64(0..100_000),
        };
        match self.chance.u32(0..12) {
            0 => self.record(id, Event::CancelWanted),
            _ if order.is_meant(&terms) || order.is_fixed(&terms).is_some() => {}
            _ => self.record(id, Event::ReplaceWanted(terms)),
        }
    }

    fn tells(&mut self) {
        if let Some(news) = self.book.news().cloned() {
            self.told.push(news.clone());
            self.record(&news.order, Event::Told(news.id));
        }
    }

    fn turn(&mut self) {
        self.trades();
        self.tells();
        match self.book.next(self.now) {
            Next::Nothing => self.now += 1_000,
            Next::At(at) => self.now = at.min(self.now + 5_000),
            Next::Do(id, step) => {
                self.book.asks(&id, step, self.now);
                match step {
                    Step::Refuse(why) => self.record(&id, Event::Refused(why.into())),
                    Step::Drop => self.record(&id, Event::CancelWanted),
                    Step::Send => {
                        assert_eq!(id, "x", "an exit is never sent by itself");
                        self.sends();
                    }
                    Step::Cancel => self.cancels(&id),
                    _ if self.fails(4) => {}
                    Step::Look => self.looks(&id),
                    Step::Recall(which) => self.recalls(&id, which),
                    Step::Change => self.changes(&id),
                    Step::Compare => {
                        let held = self.held.into();
                        let event = self.book.covers(&id, held, Decimal::ZERO, self.now);
                        event.into_iter().for_each(|event| self.record(&id, event));
                    }
                    Step::Warn(quantity) => {
                        let held = Some(self.held.into());
                        let event = self.book.is_bare(&id, quantity, held, self.now);
                        event.into_iter().for_each(|event| self.record(&id, event));
                    }
                }
                self.now += self.chance.u64(0..50);
            }
        }
        self.is_guarded();
    }

    /// Whoever has shares without the stop that he wanted has heard of it.
    fn is_guarded(&mut self) {
        let is_stop = |at: &usize| {
            let it = &self.there[*at];
            it.standing == Standing::Open && it.kind.is_stop()
        };
        let is_given_up = |record: &Record| record.event == Event::CancelWanted;
        let is_told =
            |news: &News| matches!(news.what, NewsKind::Unprotected(_) | NewsKind::Failed(_));
        let is_fine = self.held == 0
            || self.there.is_empty()
            || self.group.iter().any(is_stop)
            || self.journal.iter().any(is_given_up)
            || self.told.iter().any(is_told);
        match self.bare {
            _ if is_fine => self.bare = None,
            None => self.bare = Some(self.now),
            Some(since) => assert!(
                self.now < since + SOON,
                "nobody says that the stop is gone: {:?} {:?}",
                self.there,
                self.book
            ),
        }
    }

    /// Each share was told once, whatever order it belonged to.
    fn check(&self) {
        let mut known = BTreeSet::new();
        let mut sums: BTreeMap<&str, Decimal> = BTreeMap::new();
        for news in &self.told {
            assert!(known.insert(&news.id), "{news:?} is told twice");
            if let NewsKind::Filled(traded) = news.what {
                let sum = sums.entry(&news.order).or_default();
                *sum += traded.quantity;
                assert_eq!(*sum, traded.filled, "neither a gap nor an overlap");
            }
        }
        let filled: i64 = self.there.iter().map(|it| it.filled).sum();
        let told: Decimal = sums.values().sum();
        assert_eq!(told, filled.into(), "{:?} {:?}", self.told, self.there);
    }
}

/// Runs the courses at one broker; says how often something was moved, dropped, and told to be without a stop.
fn all_at(broker: Broker) -> [usize; 3] {
    let mut counts = [0; 3];
    for seed in 0..COURSES {
        let mut course = Course::new(broker, seed, seed % 2 == 0);
        for _ in 0..200 {
            course.turn();
            match course.chance.u32(0..80) {
                0 => course.dies(),
                1..5 => course.wants(),
                _ => {}
            }
        }
        course.is_calm = true;
        let is_open = |course: &Course| {
            let is_open = |it: &There| it.standing == Standing::Open;
            let mut orders = course.book.orders();
            course.there.iter().any(is_open)
                || course.book.news().is_some()
                || orders.any(|order| !order.state.is_final())
        };
        let mut turns = 0;
        while is_open(&course) || turns < 300 {
            course.turn();
            turns += 1;
            assert!(
                turns < 5_000,
                "seed {seed}: {:?} {:?}",
                course.there,
                course.book
            );
        }
        course.check();
        let told = |what: &dyn Fn(&NewsKind) -> bool| {
            let told = course.told.iter();
            told.filter(|news| what(&news.what)).count()
        };
        counts[0] += course.there.iter().filter(|it| it.next.is_some()).count();
        counts[1] += usize::from(course.loose.is_some());
        counts[2] += told(&|what| matches!(what, NewsKind::Unprotected(_)));
    }
    counts
}

#[test]
fn a_position_is_closed_once_and_no_stop_is_lost_unheard_at_alpaca() {
    let [moved, _, bare] = all_at(Broker::Alpaca);
    assert!(moved > 100 && bare > 10, "{moved} {bare}");
}

#[test]
fn a_position_is_closed_once_and_no_stop_is_lost_unheard_at_interactive_brokers() {
    let [_, loose, bare] = all_at(Broker::Interactive);
    assert!(loose > 10 && bare > 10, "{loose} {bare}");
}

#[test]
fn a_position_is_closed_once_and_no_stop_is_lost_unheard_at_schwab() {
    let [moved, _, bare] = all_at(Broker::Schwab);
    assert!(moved > 100 && bare > 10, "{moved} {bare}");
}
