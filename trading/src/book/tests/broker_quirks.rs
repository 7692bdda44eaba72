//! Tests of surprising things that brokers do, with who has seen them.

use super::*;
use crate::order_types::TimeInForce;

/// A stop for five shares that is at the broker, as order "s".
fn stop() -> Desk {
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 5, 10, Standing::Filled));
    desk.sends("s", |wish| {
        (wish.side, wish.kind, wish.holds) = (Side::Sell, stop_at(8), TimeInForce::UntilCanceled);
    });
    desk.looks("s", view("b", 0, 0, Standing::Open));
    desk
}

/// Off hours, Alpaca ends an order only at the open (alpacahq/alpaca-trade-api-python#595, alpacahq/alpaca-py#400).
#[test]
fn a_stop_is_replaced_however_long_the_end_of_the_old_one_takes() {
    let mut desk = stop();
    desk.wants("s", stop_at(9), 5);
    assert_eq!(acts(&mut desk), Step::Change);
    desk.book.is_unchanged("s", "not now".into());
    assert_eq!(acts(&mut desk), Step::Cancel);
    desk.happens("s", Event::Ending);
    // A weekend, in which the program was started anew.
    desk.now += 60 * 3_600_000;
    desk.book.loaded(desk.now);
    assert_eq!(desk.book.overdue(desk.now), None);
    desk.looks("s", view("b", 0, 0, Standing::Canceled));
    assert_eq!(acts(&mut desk), Step::Send);
    let order = desk.book.order("s").unwrap();
    assert_eq!(order.name().as_str(), "s/2");
    assert_eq!(order.wish.kind, stop_at(9));

    // Its shares are free a moment later (alpacahq/Alpaca-API#282, #276).
    desk.happens("s", Event::Sending);
    assert!(desk.book.may_get_free("s", desk.now));
    desk.happens("s", Event::Unsent("insufficient qty available".into()));
    assert_eq!(acts(&mut desk), Step::Send);
    // If they never are, somebody has to know.
    desk.told.clear();
    desk.now += 3_600_000;
    assert!(!desk.book.may_get_free("s", desk.now));
    desk.happens("s", Event::Sending);
    desk.happens("s", Event::Rejected("insufficient qty available".into()));
    let told: Vec<&NewsKind> = desk.told.iter().map(|news| &news.what).collect();
    let expected = [
        &NewsKind::Failed("insufficient qty available".into()),
        &NewsKind::Unprotected(number(5)),
    ];
    assert_eq!(told, expected);
}

#[test]
fn a_stop_that_cannot_be_put_in_the_place_of_another_is_missed() {
    let mut desk = stop();
    desk.wants("s", stop_at(9), 5);
    desk.looks("s", view("b", 0, 0, Standing::Canceled));
    desk.book.may_send = false;
    assert_eq!(acts(&mut desk), Step::Warn(number(5)));
    let event = desk.book.is_bare("s", number(5), Some(number(3)), desk.now);
    assert_eq!(event, Some(Event::Unprotected(number(3))));
}

/// Alpaca's documents: «if the existing open order is filled before the replacing order reaches the execution venue,
/// the replacing order is rejected».
#[test]
fn a_stop_stays_until_the_new_one_is_there() {
    let mut desk = stop();
    desk.wants("s", stop_at(9), 5);
    assert_eq!(acts(&mut desk), Step::Change);
    let changed = View {
        now: now(5, Some(9)),
        ..view("b", 0, 0, Standing::Open)
    };
    desk.looks("s", changed);
    let order = desk.book.order("s").unwrap();
    assert_eq!((order.wish.kind, order.wants.is_none()), (stop_at(9), true));

    // For another quantity there has to be another order.
    desk.wants("s", stop_at(9), 4);
    assert_eq!(acts(&mut desk), Step::Cancel);
}

/// An exit cannot be sent anew: the other one would end with it.
#[test]
fn the_stop_of_a_bracket_is_moved() {
    let mut desk = Desk::new(None);
    desk.sends("2", |wish| wish.exits = Some(EXITS));
    let open = (0, Standing::Open);
    desk.looks("2", exits(open, open));
    let loss = desk.book.order("2.loss").unwrap();
    let is_fixed = |quantity| loss.is_fixed(&desk.terms(stop_at(9), quantity)).is_some();
    assert!(is_fixed(4) && !is_fixed(5));
    desk.wants("2.loss", stop_at(9), 5);
    assert_eq!(acts(&mut desk), Step::Change);
    desk.book.is_unchanged("2.loss", "not now".into());
    assert_eq!(acts(&mut desk), Step::Change, "it is asked again");
    // In time, or it stays as it is.
    desk.now += 5_000;
    let (id, why) = desk.book.overdue(desk.now).unwrap();
    assert_eq!(id, "2.loss");
    assert_eq!(why, "it could not be replaced in time: not now");
}

/// A fill comes after «canceled» (alpacahq/Alpaca-API#71, bennycode/trading-signals#1060).
#[test]
fn what_is_filled_after_its_end_is_told_and_no_more_is_bought() {
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 0, 0, Standing::Open));
    desk.happens("1", Event::CancelWanted);
    desk.looks("1", view("a", 0, 0, Standing::Canceled));
    assert_eq!(desk.state("1"), State::Canceled);
    let ended = desk.now;
    assert_eq!(next(&mut desk), ("1".into(), Step::Look));
    assert!(desk.now < ended + 2_000, "it is looked at again soon");
    desk.looks("1", view("a", 5, 10, Standing::Filled));
    assert_eq!((desk.state("1"), desk.told.len()), (State::Filled, 1));

    // Another one is in its place by then.
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 0, 0, Standing::Open));
    desk.wants("1", Kind::Market, 6);
    assert_eq!(acts(&mut desk), Step::Cancel);
    desk.looks("1", view("a", 0, 0, Standing::Canceled));
    assert_eq!(acts(&mut desk), Step::Send);
    desk.happens("1", Event::Sending);
    desk.looks("1", view("b", 1, 10, Standing::Open));
    let late = view("a", 5, 10, Standing::Filled);
    let event = desk.book.recalled("1", 0, Some(late), desk.now);
    desk.happens("1", event.unwrap());
    assert_eq!(desk.told.last().unwrap().id, "1:6");
    assert_eq!(acts(&mut desk), Step::Cancel, "six is enough");
    desk.looks("1", view("b", 1, 10, Standing::Canceled));
    assert_eq!(desk.state("1"), State::Filled);
    assert!(
        desk.told
            .iter()
            .all(|news| matches!(news.what, NewsKind::Filled(_)))
    );
}

/// A split changes an open order in place (alpacahq/alpaca-py#469), and so does its user in the broker's own app.
#[test]
fn what_the_broker_has_counts() {
    let mut desk = stop();
    let split = View {
        now: now(50, Some(1)),
        ..view("b", 0, 0, Standing::Open)
    };
    desk.looks("s", split);
    let order = desk.book.order("s").unwrap();
    assert_eq!(order.wish.quantity, number(50));
    assert_eq!(order.wish.kind, stop_at(1));
    assert_eq!(order.first_wish().quantity, number(5));
}

/// Averages are rounded to a cent: of 1000 shares at 10.01, the last one has not cost 20 dollars
/// (marketcalls/openalgo#1987).
#[test]
fn a_part_has_no_price_that_rounding_has_made() {
    let mut desk = Desk::new(None);
    for (filled, price) in [(999, "10.00"), (1_000, "10.01")] {
        let price: Decimal = price.parse().unwrap();
        let part = View {
            cost: price * number(filled),
            is_average: true,
            ..view("a", filled, 0, Standing::Open)
        };
        desk.looks("1", part);
    }
    let NewsKind::Filled(part) = &desk.told[1].what else {
        panic!("{:?}", desk.told);
    };
    let cost = "10.01".parse().unwrap();
    assert_eq!((part.quantity, part.cost), (number(1), cost));
}

/// Whoever sells twice by mistake is short (alpacahq/Alpaca-API#85, #86).
#[test]
fn a_sale_closes_what_is_held_and_opens_nothing() {
    let sells = |desk: &mut Desk, id: &str, quantity, close_only| {
        let wish = Wish {
            side: Side::Sell,
            quantity: number(quantity),
            close_only,
            ..desk.book.order("1").unwrap().wish.clone()
        };
        desk.happens(id, Event::Wanted(wish));
    };
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 5, 10, Standing::Filled));
    sells(&mut desk, "x", 5, None);
    assert_eq!(acts(&mut desk), Step::Compare);
    // The list of positions lags behind.
    let covered = desk.book.covers("x", number(0), number(0), desk.now);
    assert_eq!(covered, None);
    assert_eq!(acts(&mut desk), Step::Send);
    desk.happens("x", Event::Sending);
    desk.looks("x", view("b", 0, 0, Standing::Open));

    // They are promised.
    desk.now += 30_000;
    sells(&mut desk, "y", 1, None);
    let event = desk.book.covers("y", number(5), number(0), desk.now);
    let Some(Event::Refused(why)) = event else {
        panic!("{event:?}");
    };
    assert!(
        why.contains("5 AAPL are held, and other orders are to close 5"),
        "{why}"
    );
    desk.happens("x", Event::CancelWanted);
    let covered = desk.book.covers("y", number(5), number(0), desk.now);
    assert_eq!(covered, None);
    assert_ne!(next(&mut desk), ("y".into(), Step::Send), "not yet");

    // Who wants to be short says so.
    sells(&mut desk, "z", 9, Some(false));
    assert!(!desk.book.order("z").unwrap().may_not_open());
}

/// The list of positions lags some 10 s behind (alpacahq/Alpaca-API#276).
#[test]
fn a_lost_stop_is_told_once_the_position_is_seen() {
    let mut desk = Desk::new(Some(EXITS));
    let (over, held) = ((0, Standing::Canceled), number(5));
    desk.happens("1", Event::Seen(exits(over, (0, Standing::Rejected))));
    assert_eq!(acts(&mut desk), Step::Warn(held));
    let asks = |held: Option<i64>, desk: &mut Desk| {
        desk.book
            .is_bare("1.loss", number(5), held.map(number), desk.now)
    };
    assert_eq!(asks(Some(0), &mut desk), None);
    let before = desk.now;
    assert_eq!(acts(&mut desk), Step::Warn(held));
    assert!(desk.now > before);
    assert_eq!(asks(Some(5), &mut desk), Some(Event::Unprotected(held)));
    // Whoever has sold them elsewhere hears nothing, and a broker that does not answer is no reason to be silent.
    desk.now += 120_000;
    assert_eq!(
        asks(Some(0), &mut desk),
        Some(Event::Unprotected(number(0)))
    );
    assert_eq!(asks(None, &mut desk), Some(Event::Unprotected(held)));
}
