//! Tests of single things that happen to orders.

use rust_decimal::Decimal;

use super::*;
use crate::{
    order::{LATE, Listed, News, NewsKind, Now, Replaced, Standing, Terms},
    order_types::{Exits, Kind, Side, limit_at, stop_at},
};

fn number(number: i64) -> Decimal {
    Decimal::from(number)
}

/// Two exits: a limit of 12, and a stop of 8.
const EXITS: Exits = Exits {
    profit: Kind::Limit {
        limit: Decimal::from_parts(12, 0, 0, false, 0),
    },
    loss: Kind::Stop {
        stop: Decimal::from_parts(8, 0, 0, false, 0),
    },
};

/// A view of an order for which all shares cost the same.
fn view(id: &str, filled: i64, price: i64, standing: Standing) -> View {
    View {
        id: id.into(),
        standing,
        status: format!("{standing:?}"),
        filled: number(filled),
        cost: number(filled * price),
        ..View::default()
    }
}

/// An order in a list, whoever has made it.
fn listed(name: &str, replaces: Option<&str>, view: View) -> Listed {
    Listed {
        name: name.into(),
        replaces: replaces.map(str::to_owned),
        view,
        ..Listed::default()
    }
}

/// What the broker says that an order is for.
fn now(quantity: i64, stop: Option<i64>) -> Option<Now> {
    Some(Now {
        quantity: number(quantity),
        limit: None,
        stop: stop.map(number),
    })
}

/// The orders of an account, and a clock.
struct Desk {
    book: Book,
    now: u64,
    told: Vec<News>,
}

impl Desk {
    /// With order 1 for five shares, which has been sent.
    fn new(exits: Option<Exits>) -> Self {
        let mut book = Book::new(NonZeroU32::new(200).unwrap());
        (book.may_send, book.is_confirmed) = (true, true);
        let (now, told) = (1_000_000, vec![]);
        let mut desk = Self { book, now, told };
        let wish = Wish {
            exits,
            valid_until: now + 60_000,
            ..Wish::new("AAPL", Side::Buy, Kind::Market, 5)
        };
        desk.happens("1", Event::Wanted(wish));
        desk.happens("1", Event::Sending);
        desk
    }

    fn happens(&mut self, order: &str, event: Event) {
        self.now += 1;
        let record = Record {
            at: self.now,
            account: "ann".into(),
            order: order.into(),
            event,
        };
        self.book.apply(&record);
        while let Some(news) = self.book.news().cloned() {
            self.told.push(news.clone());
            let told = Event::Told(news.id);
            self.book.apply(&Record {
                event: told,
                ..record.clone()
            });
        }
    }

    /// A new order for what order 1 was for, changed so, leaves.
    fn sends(&mut self, order: &str, change: impl FnOnce(&mut Wish)) {
        let mut wish = self.book.order("1").unwrap().wish.clone();
        change(&mut wish);
        self.happens(order, Event::Wanted(wish));
        self.happens(order, Event::Sending);
    }

    /// Other terms, for 5 s.
    fn terms(&self, kind: Kind, quantity: i64) -> Terms {
        Terms {
            kind,
            quantity: number(quantity),
            valid_until: self.now + 5_000,
        }
    }

    /// Something else is wanted of an order.
    fn wants(&mut self, order: &str, kind: Kind, quantity: i64) {
        let terms = self.terms(kind, quantity);
        self.happens(order, Event::ReplaceWanted(terms));
    }

    /// The broker is asked, and says this.
    fn looks(&mut self, order: &str, view: View) {
        self.now += 1;
        if let Some(event) = self.book.looked(order, Some(view), self.now) {
            self.happens(order, event);
        }
    }

    fn state(&self, order: &str) -> State {
        self.book.order(order).unwrap().state
    }
}

/// Waits for what is to be done.
fn next(desk: &mut Desk) -> (String, Step) {
    loop {
        match desk.book.next(desk.now) {
            Next::Do(id, step) => {
                desk.book.asks(&id, step, desk.now);
                return (id, step);
            }
            Next::At(at) => desk.now = at,
            Next::Nothing => panic!("nothing is to be done: {:?}", desk.book),
        }
    }
}

/// Goes on until something else is to be done than to look.
fn acts(desk: &mut Desk) -> Step {
    loop {
        match next(desk) {
            (id, Step::Recall(which)) => {
                let former = desk.book.order(&id).unwrap().recalled(which).unwrap();
                let event = desk.book.recalled(&id, which, former.seen, desk.now);
                assert_eq!(event, None);
            }
            (_, Step::Look) => {}
            (_, step) => return step,
        }
    }
}

#[test]
fn an_end_with_less_than_is_known_is_old() {
    let mut desk = Desk::new(None);
    desk.happens("1", Event::Seen(view("a", 4, 10, Standing::Open)));
    desk.happens("1", Event::Seen(view("a", 2, 10, Standing::Canceled)));
    assert_eq!(desk.state("1"), State::Working);
}

/// What users add up is what they hold, also if a trade is taken back, and no id comes twice.
#[test]
fn what_the_broker_takes_back_is_told_once_it_is_certain() {
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 5, 10, Standing::Filled));
    for (filled, price) in [(3, 10), (3, 11)] {
        let corrected = view("a", filled, price, Standing::Open);
        let told = desk.told.len();
        desk.looks("1", corrected.clone());
        desk.now += LATE / 2;
        desk.looks("1", corrected.clone());
        assert_eq!(desk.told.len(), told, "it may be an old answer");
        desk.now += LATE / 2;
        desk.looks("1", corrected);
        assert_eq!(desk.told.len(), told + 1);
        assert_eq!(desk.state("1"), State::Working);
    }
    desk.looks("1", view("a", 5, 11, Standing::Filled));
    let (mut shares, mut cost) = (Decimal::ZERO, Decimal::ZERO);
    let mut ids = BTreeSet::new();
    for news in &desk.told {
        assert!(ids.insert(&news.id), "{news:?}");
        let (NewsKind::Filled(traded) | NewsKind::Corrected(traded)) = &news.what else {
            panic!("{news:?}");
        };
        (shares, cost) = (shares + traded.quantity, cost + traded.cost);
        assert_eq!(shares, traded.filled);
    }
    assert_eq!((shares, cost), (number(5), number(55)));
}

/// The views of both exits, as they stand under their entry.
fn exits(profit: (i64, Standing), loss: (i64, Standing)) -> View {
    View {
        legs: vec![
            view("p", profit.0, 12, profit.1),
            view("l", loss.0, 8, loss.1),
        ],
        ..view("a", 5, 10, Standing::Filled)
    }
}

#[test]
fn a_position_that_has_lost_its_stop_is_told_once() {
    let open = (0, Standing::Open);
    let warn = |desk: &Desk| matches!(desk.book.next(desk.now), Next::Do(_, Step::Warn(_)));
    let bought = || {
        let mut desk = Desk::new(Some(EXITS));
        desk.happens("1", Event::Seen(exits(open, open)));
        assert!(!warn(&desk));
        desk
    };
    // The profit is taken, and the broker ends the stop: whichever is seen first.
    let mut desk = bought();
    desk.looks("1.loss", view("l", 0, 8, Standing::Canceled));
    assert!(!warn(&desk));
    desk.looks("1.profit", view("p", 5, 12, Standing::Filled));
    assert!(!warn(&desk));

    // Only the stop is gone.
    let mut desk = bought();
    desk.looks("1.loss", view("l", 0, 8, Standing::Canceled));
    desk.looks("1.profit", view("p", 2, 12, Standing::Open));
    let Next::Do(id, Step::Warn(held)) = desk.book.next(desk.now) else {
        panic!("{:?}", desk.book);
    };
    assert_eq!((id.as_str(), held), ("1.loss", number(3)));
    desk.happens(&id, Event::Unprotected(held));
    assert!(!warn(&desk));
    assert_eq!(desk.told.last().unwrap().what, NewsKind::Unprotected(held));

    // Both have ended in the evening.
    let mut desk = bought();
    let over = (0, Standing::Expired);
    desk.happens("1", Event::Seen(exits(over, over)));
    assert!(warn(&desk));

    // Whoever takes back the one exit loses the other, and may not know it.
    let mut desk = bought();
    desk.happens("1.profit", Event::CancelWanted);
    desk.looks("1.profit", view("p", 0, 12, Standing::Canceled));
    desk.looks("1.loss", view("l", 0, 8, Standing::Canceled));
    assert!(warn(&desk));
    desk.now += NEW + 1;
    assert!(!warn(&desk), "it is no news any more");

    // Its owner wanted that.
    let mut desk = bought();
    desk.happens("1.loss", Event::CancelWanted);
    desk.looks("1.loss", view("l", 0, 8, Standing::Canceled));
    desk.looks("1.profit", view("p", 0, 12, Standing::Canceled));
    assert!(!warn(&desk));
}

#[test]
fn a_replaced_order_has_exits_of_its_own() {
    let mut desk = Desk::new(Some(EXITS));
    let open = (0, Standing::Open);
    let waiting = |standing| View {
        legs: exits(open, open).legs,
        ..view("a", 0, 10, standing)
    };
    desk.looks("1", waiting(Standing::Open));
    let terms = desk.terms(Kind::Market, 3);
    assert!(desk.book.order("1").unwrap().is_fixed(&terms).is_none());
    desk.happens("1", Event::ReplaceWanted(terms));
    assert_eq!(desk.book.next(desk.now), Next::Do("1".into(), Step::Cancel));
    // The program has died in between, and has to look at all three.
    desk.book.loaded(desk.now);
    assert!(desk.book.is_settling());
    desk.looks("1", waiting(Standing::Canceled));
    assert_eq!(acts(&mut desk), Step::Send);
    let order = desk.book.order("1").unwrap();
    assert_eq!(order.name().as_str(), "1/2");
    assert_eq!(order.quantity(), number(3));
    assert_eq!(desk.book.orders().count(), 1);
    desk.happens("1", Event::Sending);
    let other = View {
        id: "b".into(),
        filled: number(3),
        cost: number(30),
        ..exits(open, open)
    };
    desk.looks("1", other);
    assert_eq!(desk.state("1"), State::Filled);
    assert_eq!(desk.state("1.loss"), State::Working);
    assert!(
        desk.told.iter().all(|news| news.id == "1:3"),
        "{:?}",
        desk.told
    );
}

/// Somebody has changed it in the broker's own app.
#[test]
fn an_order_that_was_replaced_at_the_broker_is_what_it_has_become() {
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 2, 10, Standing::Open));
    let replaced = Replaced {
        filled: number(2),
        cost: number(20),
        quantity: number(4),
        limit: None,
        stop: None,
    };
    let replaced = View {
        replaced: Some(replaced.into()),
        ..view("b", 2, 10, Standing::Open)
    };
    desk.looks("1", replaced.clone());
    assert_eq!(desk.book.order("1").unwrap().wish.quantity, number(4));
    // The list has its own share only.
    let listed = |filled| listed("new", Some("a"), view("b", filled, 10, Standing::Filled));
    assert_eq!(desk.book.reviewed(&[listed(0)], desk.now), []);
    let new = desk.book.reviewed(&[listed(2)], desk.now);
    let [(_, Event::Seen(view))] = &new[..] else {
        panic!("{new:?}");
    };
    assert_eq!((view.filled, view.cost), (number(4), number(40)));

    // A former release has not noted what belongs to which.
    let old = View {
        replaced: None,
        after: None,
        ..replaced
    };
    let mut desk = Desk::new(None);
    desk.looks("1", old);
    assert_eq!(desk.book.reviewed(&[listed(0)], desk.now), []);
    desk.now += LATE;
    assert_eq!(desk.book.reviewed(&[listed(0)], desk.now), []);
}

#[test]
fn what_others_have_ordered_is_told_apart() {
    let mut desk = Desk::new(None);
    let listed = |id, name, replaces| listed(name, replaces, view(id, 0, 0, Standing::Open));
    let all = vec![listed("a", "1", None), listed("x", "other", None)];
    let strange = |desk: &Desk, all: &[Listed]| {
        let strange = desk.book.strange(all.to_vec());
        strange
            .into_iter()
            .map(|listed| listed.view.id)
            .collect::<Vec<_>>()
    };
    // Its answer is still under way.
    assert_eq!(strange(&desk, &all), ["x"]);
    desk.looks("1", view("a", 0, 0, Standing::Open));
    assert_eq!(strange(&desk, &all), ["x"]);
    assert_eq!(strange(&desk, &[listed("b", "new", Some("a"))]), [""; 0]);
}

#[test]
fn what_ended_long_ago_leaves_with_its_exits_once_all_is_told() {
    let mut desk = Desk::new(Some(EXITS));
    let (open, filled) = ((0, Standing::Open), (5, Standing::Filled));
    desk.looks("1", exits(filled, open));
    let later = desk.now + 1_000;
    assert_eq!(desk.book.ended_before(later).len(), 0);
    desk.looks("1.loss", view("l", 0, 8, Standing::Canceled));
    assert_eq!(desk.book.ended_before(desk.now - 1).len(), 0);
    let old = desk.book.ended_before(later);
    assert_eq!(old.len(), 3);
    desk.book.forget(&old);
    assert_eq!(desk.book.next(later), Next::Nothing);
    assert_eq!(desk.book.orders().count(), 0);
}

mod broker_quirks;
mod oco;
