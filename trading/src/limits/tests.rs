//! Tests of the limits.

use super::*;
use crate::order_types::{Exits, limit_at, stop_at};

fn limits(text: &str) -> Limits {
    toml::from_str(text).unwrap()
}

fn wish(side: Side, quantity: i64, limit: Option<i64>) -> Wish {
    let kind = limit.map_or(Kind::Market, limit_at);
    Wish::new("AAPL", side, kind, quantity)
}

fn known(price: i64, closable: i64, day_change: i64) -> KnownFacts {
    let some = |number: i64| Some(Decimal::from(number));
    KnownFacts {
        price: some(price),
        closable: some(closable),
        day_change: some(day_change),
    }
}

#[test]
fn what_exceeds_a_limit_is_refused_with_its_name_and_both_values() {
    let buys = |quantity, limit| wish(Side::Buy, quantity, limit);
    let sells = |quantity, limit| wish(Side::Sell, quantity, limit);
    let refusal = |text: &str, wish: &Wish, day_change| {
        let known = known(150, 0, day_change);
        limits(text).check(wish, Role::Order, &known).unwrap_err()
    };
    for (text, wish, reason) in [
        ("order_shares = 10", buys(11, None), "order is for 11"),
        ("order_value = 1000", buys(7, None), "worth 1050"),
        ("order_value = 1000", buys(10, Some(101)), "worth 1010"),
        // Sold at 1 or more: that is 150.
        ("order_value = 1000", sells(10, Some(1)), "worth 1500"),
        ("price_percent = 2.5", buys(1, Some(154)), "154 is 2.67 %"),
        ("price_percent = 2.5", sells(1, Some(146)), "146 is 2.67 %"),
    ] {
        let refusal = refusal(text, &wish, 0);
        let limit = format!("limits.{}, and ", text.replace(" = ", " is "));
        assert!(refusal.starts_with(&limit), "{refusal}");
        assert!(refusal.contains(reason), "{refusal}");
    }
    let lost = refusal("day_loss = 500", &buys(1, None), -500);
    assert!(lost.starts_with("limits.day_loss is 500, and 500 were lost"));
    let other = refusal("symbols = ['SPY', 'QQQ']", &buys(1, None), 0);
    assert_eq!(
        other,
        "limits.symbols is SPY QQQ, and this order is for AAPL"
    );
    let forbidden = refusal("no_symbols = ['aapl']", &buys(1, None), 0);
    assert_eq!(forbidden, "limits.no_symbols has AAPL");
    let all = "order_shares = 10\norder_value = 1600\nday_loss = 500\nprice_percent = 5\nsymbols = ['AAPL']";
    let good = buys(10, Some(150));
    assert_eq!(
        limits(all).check(&good, Role::Order, &known(150, 0, -499)),
        Ok(())
    );
    assert_eq!(
        Limits::default().check(&good, Role::Order, &KnownFacts::default()),
        Ok(())
    );
}

#[test]
fn no_limit_keeps_anybody_in_a_position() {
    let limits = limits("day_loss = 500\nno_symbols = ['AAPL']");
    let lost = |closable| known(150, closable, -900);
    assert_eq!(
        limits.check(&wish(Side::Sell, 5, None), Role::Order, &lost(5)),
        Ok(())
    );
    assert_eq!(
        limits.check(&wish(Side::Buy, 5, None), Role::Order, &lost(5)),
        Ok(())
    );
    let exits = Some(Exits {
        profit: limit_at(140),
        loss: stop_at(160),
    });
    let bracket = Wish {
        exits,
        ..wish(Side::Sell, 5, None)
    };
    assert!(limits.check(&bracket, Role::Order, &lost(5)).is_err());
    // That would open one on the other side.
    assert!(
        limits
            .check(&wish(Side::Sell, 6, None), Role::Order, &lost(5))
            .is_err()
    );
}

#[test]
fn what_is_not_known_is_asked_for_and_refuses_the_orders_that_need_it() {
    let market = wish(Side::Buy, 1, None);
    let priced = wish(Side::Buy, 1, Some(100));
    for (text, wish, price, reason) in [
        ("order_value = 10", &market, true, "what AAPL costs"),
        ("price_percent = 10", &priced, true, "what AAPL costs"),
        ("day_loss = 10", &market, false, "what was lost today"),
    ] {
        let limits = limits(text);
        let account = !price;
        assert_eq!(
            limits.needs(wish, Role::Order),
            Needs {
                account,
                day_change: account,
                price
            }
        );
        let refusal = limits
            .check(wish, Role::Order, &KnownFacts::default())
            .unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    // The order says it all.
    let limits = limits("order_value = 100\norder_shares = 1");
    assert_eq!(limits.needs(&priced, Role::Order), Needs::default());
    assert_eq!(
        limits.check(&priced, Role::Order, &KnownFacts::default()),
        Ok(())
    );
}

#[test]
fn whoever_has_set_limits_has_answered_the_brokers_questions() {
    let own = limits("order_shares = 10");
    assert!(own.answers("o383", false) && own.answers("o354", false));
    assert!(!own.answers("o163", false) && !own.answers("o451", false));
    assert!(Limits::default().answers("o163", false));
}

#[test]
fn a_limit_of_nothing_is_an_error_of_the_settings() {
    let wrong = limits("day_loss = 0").wrong();
    assert_eq!(wrong.as_deref(), Some("day_loss must be above 0"));
    assert_eq!(limits("order_value = '2500.50'").wrong(), None);
}

#[test]
fn a_stop_is_valued_at_the_price_that_it_would_trade_at() {
    let limits = limits("order_value = 1000");
    let stop_limit = |stop: i64, limit: i64| Kind::StopLimit {
        stop: stop.into(),
        limit: limit.into(),
    };
    for (side, kind, quantity, value) in [
        (Side::Buy, stop_at(1), 500, "75000"),
        (Side::Buy, stop_at(200), 6, "1200"),
        (Side::Sell, stop_at(1), 7, "1050"),
        (Side::Sell, stop_limit(200, 1), 6, "1200"),
        (Side::Buy, Kind::Trail(Trail::Amount(50.into())), 6, "1200"),
        (Side::Buy, Kind::Trail(Trail::Percent(50.into())), 6, "1350"),
        (
            Side::Buy,
            limit_at(Decimal::MAX),
            1000,
            &*Decimal::MAX.to_string(),
        ),
    ] {
        let wish = Wish::new("AAPL", side, kind, quantity);
        let refusal = limits
            .check(&wish, Role::Order, &known(150, 0, 0))
            .unwrap_err();
        assert!(refusal.ends_with(&format!("worth {value}")), "{refusal}");
        assert!(
            limits
                .check(&wish, Role::Order, &KnownFacts::default())
                .is_err()
        );
    }
}

#[test]
fn an_exit_may_wait_far_away_but_not_give_its_shares_away() {
    let limits = limits("price_percent = 5\norder_value = 1600\nday_loss = 1");
    let exit = |side, limit| {
        limits.check(
            &wish(side, 100, Some(limit)),
            Role::Exit,
            &known(150, 0, -9),
        )
    };
    assert!(exit(Side::Sell, 300).is_ok() && exit(Side::Buy, 15).is_ok());
    assert!(exit(Side::Sell, 15).is_err() && exit(Side::Buy, 300).is_err());
    let bracket = |profit| {
        let exits = Some(Exits {
            profit: limit_at(profit),
            loss: stop_at(14),
        });
        let wish = Wish {
            exits,
            ..wish(Side::Buy, 10, None)
        };
        limits.check(&wish, Role::Order, &known(150, 0, 0))
    };
    assert!(bracket(170).is_ok() && bracket(17).is_err());
}

#[test]
fn no_question_about_its_size_stops_an_order_that_only_closes() {
    for text in [
        "day_loss = 1000",
        "order_shares = 10",
        "no_symbols = ['GME']",
    ] {
        assert!(limits(text).answers("o383", true) && limits(text).answers("o451", true));
    }
    assert!(limits("day_loss = 1000").answers("o163", true));
    assert!(!limits("order_shares = 10").answers("o163", true));
}

#[test]
fn a_symbol_that_no_order_can_have_is_an_error_of_the_settings() {
    for name in ["symbols", "no_symbols"] {
        for entry in ["GME, AMC", "TSLA ", "BRK-B", "BRK/B", ""] {
            let wrong = limits(&format!("{name} = ['SPY', '{entry}']")).wrong();
            assert!(wrong.unwrap().starts_with(&format!("{name} has {entry:?}")));
        }
        assert_eq!(limits(&format!("{name} = ['brk.b']")).wrong(), None);
    }
}
