//! Random runs of orders at a broker that loses requests and answers, with a program that dies in
//! between. As brokers do, it lets cancels wait for the open, fills orders that it has called
//! canceled, keeps their shares a moment longer, and changes open orders in place.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use rust_decimal::Decimal;

use super::*;
use crate::{
    order::{LATE, Listed, NewsKind, Now, Standing, Terms},
    order_types::{Kind, Side},
};

mod oco;

const COURSES: u64 = 3_000;
const SHARES: i64 = 5;

fn book(is_repeatable: bool) -> Book {
    let mut book = Book::new(NonZeroU32::new(200).unwrap());
    (book.may_send, book.is_confirmed) = (true, true);
    book.capabilities.is_repeatable = is_repeatable;
    book
}

/// An order, as the broker has it.
#[derive(Clone, Default)]
struct BrokerOrder {
    /// When it came.
    at: u64,
    quantity: i64,
    filled: i64,
    standing: Standing,
    /// When it ends, as its end is wanted.
    ends: Option<u64>,
    /// When more is filled of it, though it was canceled.
    fills: Option<u64>,
}

impl BrokerOrder {
    fn new(filled: i64, standing: Standing) -> Self {
        Self {
            quantity: SHARES,
            filled,
            standing,
            ..Self::default()
        }
    }

    fn view(&self, id: &str) -> View {
        View {
            id: format!("broker's {id}"),
            standing: self.standing,
            status: format!("{:?}", self.standing),
            filled: Decimal::from(self.filled),
            cost: Decimal::from(self.filled * 10),
            now: Some(Now {
                quantity: self.quantity.into(),
                limit: None,
                stop: None,
            }),
            ..View::default()
        }
    }
}

#[derive(Default)]
struct World {
    chance: Rng,
    /// Whether the broker knows orders by our names.
    knows_names: bool,
    now: u64,
    book: Book,
    journal: Vec<Record>,
    broker: BTreeMap<String, BrokerOrder>,
    /// Requests that arrive later: when, for which order, and for how many shares.
    late: Vec<(u64, String, i64)>,
    told: Vec<News>,
    is_calm: bool,
    /// When the last order ended that somebody has canceled.
    ended: u64,
    /// When the list of those that have ended was looked at.
    reviewed: u64,
    /// Those that were filled after their end: then too much may be bought, if another one was sent by then.
    surprised: BTreeSet<String>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::at_broker(seed, true)
    }

    fn at_broker(seed: u64, knows_names: bool) -> Self {
        Self {
            chance: Rng::with_seed(seed),
            knows_names,
            now: 1_000_000,
            book: book(knows_names),
            ..Self::default()
        }
    }

    fn record(&mut self, order: &str, event: Event) {
        let (at, account) = (self.now, String::new());
        let order = order.to_owned();
        let record = Record {
            at,
            account,
            order,
            event,
        };
        self.book.apply(&record);
        self.journal.push(record);
    }

    fn dies(&mut self) {
        self.book = book(self.knows_names);
        self.journal
            .iter()
            .for_each(|record| self.book.apply(record));
        self.book.loaded(self.now);
    }

    fn wants(&mut self, number: u64) {
        let wish = Wish {
            valid_until: self.now + self.chance.u64(0..100_000),
            ..Wish::new("AAPL", Side::Buy, Kind::Market, SHARES)
        };
        self.record(&number.to_string(), Event::Wanted(wish));
    }

    /// Something goes wrong, one time in so many.
    fn fails(&mut self, of: u32) -> bool {
        !self.is_calm && self.chance.u32(0..of) == 0
    }

    /// Something else is wanted of an order.
    fn changes_its_mind(&mut self, id: &str) {
        let terms = Terms {
            kind: Kind::Market,
            quantity: Decimal::from(self.chance.i64(1..=2 * SHARES)),
            valid_until: self.now + self.chance.u64(0..100_000),
        };
        if self.book.order(id).unwrap().is_fixed(&terms).is_none() {
            self.record(id, Event::ReplaceWanted(terms));
        }
    }

    fn arrives(&mut self, name: &str, quantity: i64, at: u64) {
        let new = BrokerOrder {
            at,
            quantity,
            ..BrokerOrder::new(0, Standing::Open)
        };
        assert!(
            self.knows_names || !self.broker.contains_key(name),
            "{name} is there twice"
        );
        // What it has, it refuses.
        self.broker.entry(name.to_owned()).or_insert(new);
    }

    fn sends(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        assert!(!order.wants_cancel && self.now <= order.wish.valid_until);
        assert!(self.book.may_send, "it is halted");
        let name = order.name();
        let quantity = order.quantity().try_into().unwrap();
        let unknown = |record: &Record| record.order == id && record.event == Event::Sending;
        let is_first = !self.journal.iter().any(unknown);
        assert!(
            !is_first || self.book.unsettled.is_empty(),
            "first the others"
        );
        self.record(id, Event::Sending);
        if self.fails(8) {
            return self.dies();
        }
        if self.fails(8) {
            // It never arrives.
            return;
        }
        if name.contains('/') && self.fails(4) {
            // What the one before was to sell is still promised to it.
            return self.record(id, Event::Unsent("no shares are free".into()));
        }
        if self.fails(6) {
            let at = self.now + self.chance.u64(0..LATE);
            return self.late.push((at, name, quantity));
        }
        if self.fails(6) {
            // It may be rejected for what an earlier request of the same order has taken.
            return self.record(id, Event::Rejected("too little money".into()));
        }
        self.arrives(&name, quantity, self.now);
        if self.fails(6) {
            return self.dies();
        }
        if !self.fails(4) {
            self.looks(id);
        }
    }

    fn looks(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let (name, quantity) = (order.name(), order.quantity());
        let is_known = self.knows_names || order.seen.is_some() || order.chosen.is_some();
        let view = match is_known {
            true => self.broker.get(&name).map(|held| held.view(&name)),
            false => {
                let taken = self.book.taken();
                let all = self.broker.iter();
                let may_be = order.sent..=order.sent + LATE;
                let is_like = |held: &BrokerOrder| {
                    Decimal::from(held.quantity) == quantity && may_be.contains(&held.at)
                };
                let like = all.filter(|(_, held)| is_like(held));
                let like = like.map(|(name, held)| held.view(name));
                let mut like: Vec<View> = like.filter(|view| !taken.contains(&view.id)).collect();
                if like.len() > 1 {
                    let ids = like.into_iter().map(|view| view.id).collect();
                    return self.record(id, Event::Several(ids));
                }
                like.pop()
            }
        };
        if let Some(event) = self.book.looked(id, view, self.now) {
            self.record(id, event);
        }
    }

    /// Looks at an order that one was before.
    fn recalls(&mut self, id: &str, which: usize) {
        let former = self.book.order(id).unwrap().recalled(which).unwrap();
        let held = self.broker.get(&former.name());
        let view = held.map(|held| held.view(&former.name()));
        if let Some(event) = self.book.recalled(id, which, view, self.now) {
            self.record(id, event);
        }
    }

    /// Looks at the list of those that have ended.
    fn reviews(&mut self) {
        let ended = self.broker.iter();
        let ended = ended.filter(|(_, held)| held.standing != Standing::Open);
        let listed = ended.map(|(name, held)| Listed {
            name: name.clone(),
            view: held.view(name),
            ..Listed::default()
        });
        let listed: Vec<Listed> = listed.collect();
        for (id, event) in self.book.reviewed(&listed, self.now) {
            self.record(&id, event);
        }
    }

    /// Asks the broker for the end of an order.
    fn cancels(&mut self, id: &str) {
        if self.book.order(id).unwrap().begins_to_end() {
            self.record(id, Event::Ending);
            if self.fails(8) {
                return self.dies();
            }
        }
        if self.fails(4) {
            return;
        }
        let name = self.book.order(id).unwrap().name();
        let waits = if self.fails(4) { 200_000 } else { 1 };
        let at = self.now + self.chance.u64(0..waits);
        let held = self.broker.get_mut(&name).expect("it was seen there");
        if held.standing == Standing::Open {
            held.ends.get_or_insert(at);
        }
    }

    /// What somebody has canceled ends, and may be filled all the same.
    fn ends(&mut self) {
        for (name, held) in &mut self.broker {
            let is_due = |at: &mut u64| *at <= self.now;
            if held.standing == Standing::Open && held.ends.take_if(is_due).is_some() {
                held.standing = Standing::Canceled;
                let is_filled = self.chance.u32(0..8) == 0;
                held.fills = is_filled.then(|| self.now + self.chance.u64(0..30_000));
                self.ended = self.now;
            }
            if held.standing == Standing::Canceled && held.fills.take_if(is_due).is_some() {
                held.filled += self.chance.i64(1..=held.quantity - held.filled);
                if held.filled == held.quantity {
                    held.standing = Standing::Filled;
                }
                let id = name.split('/').next().unwrap_or_default();
                self.surprised.insert(id.to_owned());
            }
        }
    }

    /// Somebody changes an order in the broker's own app, or a split does.
    fn changes_in_place(&mut self, id: &str) {
        let order = self.book.order(id).unwrap();
        let name = order.name();
        let Some(held) = self.broker.get_mut(&name).filter(|_| order.seen.is_some()) else {
            return;
        };
        if held.standing == Standing::Open && held.ends.is_none() {
            held.quantity = held.filled + self.chance.i64(1..=2 * SHARES);
        }
    }

    /// Somebody looks, and says which order it is.
    fn tells_apart(&mut self) {
        let orders = self.book.orders();
        let asked = orders.filter(|order| order.state == State::AskPerson);
        let asked: Vec<(String, String)> = asked
            .map(|order| (order.id.clone(), order.name()))
            .collect();
        for (id, name) in asked {
            let held = self.broker.get(&name).map(|held| held.view(&name).id);
            self.record(&id, Event::Settled(held));
        }
    }

    fn trades(&mut self) {
        self.ends();
        let (is_calm, chance) = (self.is_calm, &mut self.chance);
        for held in self
            .broker
            .values_mut()
            .filter(|held| held.standing == Standing::Open)
        {
            if is_calm || chance.u32(0..6) == 0 {
                held.filled += chance.i64(1..=held.quantity - held.filled);
            }
            if held.filled == held.quantity {
                held.standing = Standing::Filled;
            }
        }
        let now = self.now;
        if self.is_calm || self.chance.u32(0..20) == 0 {
            self.tells_apart();
            if now >= self.reviewed + 60_000 {
                self.reviewed = now;
                self.reviews();
            }
        }
        let (due, late) = self.late.drain(..).partition(|(at, ..)| *at <= now);
        self.late = late;
        let due: Vec<(u64, String, i64)> = due;
        due.iter()
            .for_each(|(at, name, quantity)| self.arrives(name, *quantity, *at));
    }

    fn tells(&mut self) {
        let Some(news) = self.book.news().cloned() else {
            return;
        };
        self.told.push(news.clone());
        if self.fails(4) {
            return self.dies();
        }
        self.record(&news.order, Event::Told(news.id));
    }

    fn turn(&mut self) {
        self.trades();
        if self.is_calm || self.chance.bool() {
            self.tells();
        }
        match self.book.next(self.now) {
            Next::Nothing => self.now += 1_000,
            Next::At(at) => self.now = at.min(self.now + 5_000),
            Next::Do(id, Step::Refuse(why)) => self.record(&id, Event::Refused(why.into())),
            Next::Do(_, Step::Warn(_)) => unreachable!("no order has exits"),
            Next::Do(id, step) => {
                self.book.asks(&id, step, self.now);
                match step {
                    Step::Send => self.sends(&id),
                    Step::Cancel => self.cancels(&id),
                    _ if self.fails(4) => {}
                    Step::Recall(which) => self.recalls(&id, which),
                    Step::Look => self.looks(&id),
                    other => unreachable!("{other:?}"),
                }
                self.now += self.chance.u64(0..50);
            }
        }
    }

    /// The user was told of each share once, in order, whatever was repeated.
    fn filled_as_told(&self, id: &str) -> Decimal {
        let mut known = BTreeMap::new();
        let mut sum = Decimal::ZERO;
        for news in self.told.iter().filter(|news| news.order == id) {
            match known.get(&news.id) {
                Some(before) => assert_eq!(*before, news, "a repeat says the same"),
                None => {
                    known.insert(news.id.clone(), news);
                    if let NewsKind::Filled(traded) = news.what {
                        sum += traded.quantity;
                        assert_eq!(sum, traded.filled, "neither a gap nor an overlap");
                    }
                }
            }
        }
        sum
    }

    /// What other orders at the broker have filled of one.
    fn others(&self, order: &Order, view: &View) -> Decimal {
        let its = |name: &str| name.split('/').next() == Some(&*order.id);
        let others = self
            .broker
            .iter()
            .filter(|(name, held)| its(name) && held.view(name).id != view.id);
        others.map(|(_, held)| Decimal::from(held.filled)).sum()
    }

    fn check(&self) {
        for order in self.book.orders() {
            let id = &order.id;
            let told_failure = self
                .told
                .iter()
                .any(|news| news.order == *id && matches!(news.what, NewsKind::Failed(_)));
            let held = self.broker.get(&order.name());
            let its = |name: &str| name.split('/').next() == Some(id);
            let parts = self.broker.iter().filter(|(name, _)| its(name));
            let filled: i64 = parts.map(|(_, held)| held.filled).sum();
            assert_eq!(self.filled_as_told(id), Decimal::from(filled), "{order:?}");
            let wanted = self.journal.iter().filter(|record| record.order == *id);
            let most = wanted.filter_map(|record| match &record.event {
                Event::Wanted(wish) => Some(wish.quantity),
                Event::ReplaceWanted(terms) => Some(terms.quantity),
                // Changed there.
                Event::Seen(view) => Some(self.others(order, view) + view.now.as_ref()?.quantity),
                _ => None,
            });
            let is_surprised = self.surprised.contains(id);
            let is_right = is_surprised || Some(order.filled) <= most.max();
            assert!(is_right, "too many: {order:?}");
            // It may have ended for another one that came too late.
            let is_over =
                |held: &BrokerOrder| held.standing == Standing::Canceled && !order.wants_cancel;
            assert!(
                held.is_none_or(is_over) || !told_failure,
                "no false failure: {order:?}"
            );
            match (order.state, held.map(|held| held.standing)) {
                (State::Filled, _) if is_surprised => assert!(order.filled >= order.wish.quantity),
                (State::Filled, Some(_)) => assert_eq!(order.filled, order.wish.quantity),
                (State::Canceled, Some(Standing::Canceled)) => {}
                (State::Canceled, None) => assert!(order.wants_cancel),
                (State::Rejected | State::Refused, None) => assert!(told_failure),
                (State::NotPlaced, None) => assert!(told_failure || order.wants_cancel),
                other => panic!("{other:?}: {order:?}"),
            }
        }
    }
}

#[test]
fn no_order_is_doubled_lost_or_wrongly_called_failed() {
    all_courses(true);
}

#[test]
fn where_names_are_not_known_no_order_is_doubled_either() {
    all_courses(false);
}

fn all_courses(knows_names: bool) {
    let (mut states, mut replaced) = (BTreeMap::new(), 0);
    for seed in 0..COURSES {
        let mut world = World::at_broker(seed, knows_names);
        for number in 0..4 {
            world.wants(number);
            for _ in 0..world.chance.u32(0..40) {
                world.turn();
                match world.chance.u32(0..60) {
                    0 => world.dies(),
                    1 => world.book.may_send ^= true,
                    _ => {}
                }
                let id = world.chance.u64(0..=number).to_string();
                let is_open = !world.book.order(&id).unwrap().state.is_final();
                match world.chance.u32(0..60) {
                    10..12 => world.changes_in_place(&id),
                    0 if is_open => world.record(&id, Event::CancelWanted),
                    1..4 if is_open => world.changes_its_mind(&id),
                    _ => {}
                }
            }
        }
        (world.is_calm, world.book.may_send) = (true, true);
        let is_done = |world: &World| {
            let mut orders = world.book.orders();
            world.book.news().is_none() && orders.all(|order| order.state.is_final())
        };
        let mut turns = 0;
        // What was not there may still come.
        while !is_done(&world)
            || !world.late.is_empty()
            || turns < 200
            || world.now < world.ended + 150_000
        {
            world.turn();
            turns += 1;
            assert!(turns < 5_000, "seed {seed}: {:?}", world.book);
        }
        world.check();
        for order in world.book.orders() {
            replaced += usize::from(order.name() != order.id);
            *states.entry(format!("{:?}", order.state)).or_insert(0) += 1;
        }
    }
    assert_eq!(states.len(), 5, "each end is reached: {states:?}");
    assert!(replaced > 100, "{replaced}");
}

#[test]
fn views_end_the_same_in_any_order() {
    let view = |filled, standing| Event::Seen(BrokerOrder::new(filled, standing).view("1"));
    let views = [
        view(0, Standing::Open),
        view(2, Standing::Open),
        view(4, Standing::Open),
        view(5, Standing::Filled),
    ];
    for seed in 0..100 {
        let mut world = World::new(seed);
        world.wants(1);
        world.record("1", Event::Sending);
        let mut shuffled = [views.clone(), views.clone()].concat();
        world.chance.shuffle(&mut shuffled);
        shuffled
            .into_iter()
            .for_each(|event| world.record("1", event));
        let order = world.book.order("1").unwrap();
        assert_eq!(order.state, State::Filled);
        assert_eq!(order.filled, Decimal::from(SHARES));
        while world.book.news().is_some() {
            world.tells();
        }
        assert_eq!(world.filled_as_told("1"), Decimal::from(SHARES));
    }
}

/// With few requests, each order gets its turn, and something is left for new ones.
#[test]
fn no_order_is_forgotten_where_requests_are_few() {
    let mut world = World::new(1);
    world.book.rate = 60;
    for number in 0..10 {
        world.wants(number);
        world.record(&number.to_string(), Event::Sending);
        let open = BrokerOrder::new(0, Standing::Open);
        world.record(&number.to_string(), Event::Seen(open.view("1")));
    }
    let (mut looks, end) = (BTreeMap::new(), world.now + 300_000);
    while world.now < end {
        if let Next::Do(id, step) = world.book.next(world.now) {
            world.book.asks(&id, step, world.now);
            *looks.entry(id).or_insert(0) += 1;
        }
        world.now += 1_000;
    }
    assert!(
        looks.len() == 10 && looks.values().all(|looks| (8..12).contains(looks)),
        "{looks:?}"
    );
}

#[test]
fn what_waits_in_vain_is_refused_and_what_the_broker_forgot_ends() {
    let mut world = World::new(1);
    world.wants(1);
    world.book.may_send = false;
    let until = world.book.order("1").unwrap().wish.valid_until;
    assert_eq!(world.book.next(world.now), Next::At(until + 1));
    assert!(matches!(
        world.book.next(until + 1),
        Next::Do(_, Step::Refuse(_))
    ));

    world.record("1", Event::Sending);
    world.record(
        "1",
        Event::Seen(BrokerOrder::new(0, Standing::Open).view("1")),
    );
    world.looks("1");
    let state = |world: &World| world.book.order("1").unwrap().state;
    assert_eq!(state(&world), State::Working, "it may come back");
    // It was there in between.
    world
        .broker
        .insert("1".into(), BrokerOrder::new(0, Standing::Open));
    world.looks("1");
    let held = world.broker.remove("1").unwrap();
    world.now += LATE;
    world.looks("1");
    assert_eq!(state(&world), State::Working);
    world.now += LATE;
    world.looks("1");
    assert_eq!(state(&world), State::NotPlaced);
    world.broker.insert("1".into(), held);
    world.looks("1");
    assert_eq!(state(&world), State::Working, "it is back");
}

#[test]
fn another_account_is_asked_nothing() {
    let mut world = World::new(1);
    world.wants(1);
    world.wants(2);
    world.record("2", Event::Sending);
    world.book.is_confirmed = false;
    let until = world.book.order("1").unwrap().wish.valid_until;
    assert_eq!(world.book.next(world.now), Next::At(until + 1));
}
