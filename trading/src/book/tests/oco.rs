//! Tests of orders of which one ends the other, and of what brokers do with them.

use super::*;

const OPEN: (i64, Standing) = (0, Standing::Open);

/// Order "p" takes the profit of five shares that are held, and a stop goes with it.
fn pair() -> Desk {
    let mut desk = Desk::new(None);
    desk.looks("1", view("a", 5, 10, Standing::Filled));
    desk.sends("p", |wish| {
        (wish.side, wish.kind, wish.or_stop) = (Side::Sell, EXITS.profit, Some(EXITS.loss));
    });
    desk.told.clear();
    desk
}

fn both(profit: (i64, Standing), loss: (i64, Standing)) -> View {
    View {
        legs: vec![view("l", loss.0, 8, loss.1)],
        ..view("p", profit.0, 12, profit.1)
    }
}

/// The stop with another price, which is order "n" at the broker now, in the place of order "l".
fn moved(old: View) -> View {
    View {
        now: now(5, Some(9)),
        after: Some(old.into()),
        ..view("n", 0, 0, Standing::Open)
    }
}

#[test]
fn held_shares_get_a_profit_and_a_stop() {
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    assert_eq!(desk.state("p.loss"), State::Working);
    // The stop was reached; the other is told to be over before that.
    desk.looks("p", both((0, Standing::Canceled), OPEN));
    assert_eq!(desk.state("p"), State::Working);
    desk.looks("p", both((0, Standing::Canceled), (5, Standing::Filled)));
    assert_eq!(desk.state("p"), State::Canceled);
    assert_eq!(desk.state("p.loss"), State::Filled);
    let told: Vec<&str> = desk.told.iter().map(|news| &*news.id).collect();
    assert_eq!(told, ["p.loss:5"]);

    // Nothing closes them any more.
    let mut desk = pair();
    let over = (0, Standing::Canceled);
    desk.looks("p", both(OPEN, OPEN));
    desk.looks("p", both(over, over));
    assert_eq!(acts(&mut desk), Step::Warn(number(5)));
}

/// Schwab: «live until one of the orders receives a partial or complete execution. When this occurs, a request to cancel
/// the other order is sent» (help of StreetSmart Central, Advanced Order Types).
#[test]
fn a_part_of_the_profit_may_cost_the_rest_its_stop() {
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    let part = both((2, Standing::Open), (0, Standing::Canceled));
    desk.looks("p", part.clone());
    // The rest may have been sold at the same moment.
    desk.looks("p", part);
    assert_eq!(acts(&mut desk), Step::Warn(number(3)));

    // Others take from the stop what is sold.
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    let mut part = both((2, Standing::Open), OPEN);
    part.legs[0].now = now(3, None);
    desk.looks("p", part);
    assert_eq!(desk.book.order("p.loss").unwrap().left(), number(3));
    assert!(desk.book.unprotected(desk.now).next().is_none());
}

/// Schwab gives a new order a number of its own, and the old one may have been filled in part a moment before.
#[test]
fn a_stop_that_the_broker_has_replaced_is_followed_and_its_old_self_counts() {
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    desk.wants("p.loss", stop_at(9), 5);
    assert_eq!(acts(&mut desk), Step::Change);
    desk.looks("p.loss", moved(view("l", 0, 0, Standing::Replaced)));
    let loss = desk.book.order("p.loss").unwrap();
    assert_eq!(loss.wish.kind.stop(), Some(number(9)));
    assert!(loss.state == State::Working && loss.wants.is_none() && !loss.is_changing());
    assert!(["l", "n"].iter().all(|id| desk.book.taken().contains(*id)));
    // An older answer about both changes nothing.
    desk.looks("p", both((0, Standing::Open), (0, Standing::Replaced)));
    assert_eq!(desk.state("p.loss"), State::Working);
    assert_eq!(desk.told, []);

    let late = view("l", 2, 8, Standing::Replaced);
    let event = desk.book.recalled("p.loss", 0, Some(late), desk.now);
    desk.happens("p.loss", event.unwrap());
    assert_eq!(desk.told.last().unwrap().id, "p.loss:2");
    // Both together would sell seven.
    assert_eq!(acts(&mut desk), Step::Change);
    let loss = desk.book.order("p.loss").unwrap();
    assert_eq!(loss.wanted_quantity(), number(3));
}

#[test]
fn an_exit_that_has_nothing_left_to_close_is_canceled() {
    let drops = |desk: &Desk| desk.book.left_over().map(|order| order.id.clone()).next();
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    desk.looks("p", both((5, Standing::Filled), OPEN));
    assert_eq!(drops(&desk), None, "the broker does that by itself");
    desk.now += 10_000;
    assert_eq!(drops(&desk), None, "it may have done it since");
    desk.looks("p.loss", view("l", 0, 0, Standing::Open));
    assert_eq!(drops(&desk), Some("p.loss".into()));
    assert_eq!(acts(&mut desk), Step::Drop);
    desk.happens("p.loss", Event::CancelWanted);
    assert_eq!(acts(&mut desk), Step::Cancel);
    desk.looks("p.loss", view("l", 0, 0, Standing::Canceled));
    assert_eq!((drops(&desk), desk.told.len()), (None, 1));

    // Whoever gives up the profit gives up the stop.
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    desk.happens("p", Event::CancelWanted);
    desk.looks("p", both((0, Standing::Canceled), OPEN));
    assert_eq!(desk.state("p"), State::Canceled);
    desk.now += 10_000;
    desk.looks("p.loss", view("l", 0, 0, Standing::Open));
    assert_eq!(drops(&desk), Some("p.loss".into()));
}

#[test]
fn a_stop_that_is_being_moved_ends_with_the_profit() {
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    desk.wants("p.loss", stop_at(9), 5);
    desk.looks("p", both((5, Standing::Filled), (0, Standing::Canceled)));
    assert_eq!(desk.state("p.loss"), State::Canceled);
    assert_eq!(desk.told.len(), 1, "{:?}", desk.told);
}

/// For another quantity both are canceled, and sent anew.
#[test]
fn a_pair_that_the_broker_does_not_take_again_is_missed() {
    let mut desk = pair();
    desk.looks("p", both(OPEN, OPEN));
    let mut moved = both(OPEN, OPEN);
    moved.legs[0].now = now(5, Some(9));
    desk.looks("p", moved);
    // A price is changed in place, and the old one stays if the broker does not want the new one.
    desk.wants("p", limit_at(13), 5);
    assert_eq!(acts(&mut desk), Step::Change);
    desk.book.is_unchanged("p", "not now".into());
    assert_eq!(acts(&mut desk), Step::Change);

    desk.wants("p", EXITS.profit, 4);
    assert_eq!(acts(&mut desk), Step::Cancel);
    desk.happens("p", Event::Ending);
    let over = (0, Standing::Canceled);
    desk.looks("p", both(over, over));
    assert_eq!(acts(&mut desk), Step::Send);
    let order = desk.book.order("p").unwrap();
    let stop = order.wish.or_stop.and_then(Kind::stop);
    assert_eq!(stop, Some(number(9)), "as it was moved");
    assert_eq!(order.first_wish().or_stop, Some(EXITS.loss));
    desk.happens("p", Event::Sending);
    desk.happens("p", Event::Rejected("not today".into()));
    let told: Vec<&NewsKind> = desk.told.iter().map(|news| &news.what).collect();
    let expected = [
        &NewsKind::Failed("not today".into()),
        &NewsKind::Unprotected(number(4)),
    ];
    assert_eq!(told, expected);
}
