use std::collections::{BTreeMap, BTreeSet};

use super::*;

const SEED: u64 = 7;
const USERS: [&str; 2] = ["alice", "bob"];
/// 2026-11-23 12:00 UTC.
const NOON_MS: u64 = 1_795_435_200_000;

/// Ticks four times a second for `seconds`. The first tick only initializes the books.
fn run_market_for_seconds(market: &mut Market, from_ms: u64, seconds: u64) -> Vec<MarketEvent> {
    (0..=seconds * 4)
        .flat_map(|tick| market.tick(from_ms + tick * 250))
        .collect()
}

fn json_number_field(body: &Value, key: &str) -> f64 {
    body[key]
        .as_f64()
        .unwrap_or_else(|| panic!("{key} is not a number in {body}"))
}

fn assert_near(one: f64, other: f64, tolerance: f64, body: &Value) {
    assert!((one - other).abs() < tolerance, "{one}, {other}: {body}");
}

fn assert_portfolio_adds_up(body: &Value) {
    let positions = body["positions"].as_array().unwrap();
    let held: f64 = positions
        .iter()
        .map(|position| json_number_field(position, "value"))
        .sum();
    let total = json_number_field(body, "total");
    assert_near(json_number_field(body, "cash") + held, total, 0.001, body);
    for position in positions {
        let value = json_number_field(position, "price") * json_number_field(position, "quantity");
        assert_near(value, json_number_field(position, "value"), 0.001, position);
    }
}

#[test]
fn symbols_are_valid_and_distinct() {
    let symbols: BTreeSet<_> = Market::symbols().collect();
    assert_eq!(symbols.len(), INSTRUMENTS.len());
    for symbol in symbols {
        assert!((1..=32).contains(&symbol.len()));
        assert!(
            symbol.bytes().all(|byte| {
                byte.is_ascii_uppercase() || byte.is_ascii_digit() || b".^=/:-".contains(&byte)
            }),
            "{symbol}"
        );
    }
}

#[test]
fn first_tick_publishes_all_quotes_and_portfolios() {
    let events = Market::new(SEED, &USERS).tick(NOON_MS);
    let quotes = events
        .iter()
        .filter(|e| matches!(e, MarketEvent::Quote { .. }))
        .count();
    let books = events
        .iter()
        .filter(|e| matches!(e, MarketEvent::Portfolio { .. }))
        .count();
    assert_eq!((quotes, books, events.len()), (24, 2, 26));
}

#[test]
fn prices_stay_positive_and_near_their_base_for_years() {
    let source = PriceSource::new(SEED);
    for instrument in &INSTRUMENTS {
        let prices = (0..3_000).map(|n| source.price_at(instrument, NOON_MS + n * 37_000_003));
        let (low, high) = prices.fold((i64::MAX, 0), |(l, h), p| (l.min(p), h.max(p)));
        assert!(low > 0, "{}", instrument.symbol);
        assert!(
            high < low * 2,
            "{} moves from {low} to {high}",
            instrument.symbol
        );
        assert!(high > low, "{} never moves", instrument.symbol);
    }
}

#[test]
fn a_price_never_jumps_from_one_quote_to_the_next() {
    let mut last = BTreeMap::new();
    for event in run_market_for_seconds(&mut Market::new(SEED, &[]), NOON_MS, 600) {
        let MarketEvent::Quote { symbol, payload } = event else {
            panic!("unexpected event without users: {event:?}")
        };
        let price = json_number_field(&payload, "price");
        if let Some(before) = last.insert(symbol, price) {
            assert_near(price / before, 1.0, 0.005, &payload);
        }
    }
}

#[test]
fn every_symbol_changes_price_within_seconds() {
    let mut seen: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for event in run_market_for_seconds(&mut Market::new(SEED, &[]), NOON_MS, 15) {
        if let MarketEvent::Quote { symbol, payload } = event {
            assert_eq!(payload["symbol"], symbol);
            seen.entry(symbol)
                .or_default()
                .insert(payload["price"].to_string());
        }
    }
    for (symbol, prices) in seen {
        assert!(prices.len() > 1, "{symbol} did not move: {prices:?}");
    }
}

#[test]
fn price_change_is_relative_to_midnight_price() {
    let source = PriceSource::new(SEED);
    let midnight = day_start_ms(NOON_MS);
    for instrument in &INSTRUMENTS {
        assert_eq!(
            json_number_field(&quote_json(&source, instrument, midnight), "change"),
            0.0
        );
        let body = quote_json(&source, instrument, NOON_MS);
        let opened = json_number_field(&body, "price") - json_number_field(&body, "change");
        let expected = source.price_at(instrument, midnight) as f64 / 1e4;
        assert_near(opened, expected, 1e-6, &body);
    }
}

#[test]
fn volume_never_falls_within_a_day() {
    let source = PriceSource::new(SEED);
    for instrument in &INSTRUMENTS {
        let day = (0..=1_000)
            .map(|n| source.volume_since_midnight(instrument, day_start_ms(NOON_MS) + n * 86_399));
        let volumes: Vec<_> = day.collect();
        assert!(volumes.is_sorted(), "{}", instrument.symbol);
        assert!(volumes.last() > volumes.first());
    }
}

#[test]
fn portfolio_totals_are_consistent() {
    let mut market = Market::new(SEED, &USERS);
    let mut published = 0;
    for event in run_market_for_seconds(&mut market, NOON_MS, 900) {
        if let MarketEvent::Portfolio { payload, .. } = event {
            assert_portfolio_adds_up(&payload);
            assert!(json_number_field(&payload, "cash") >= 0.0, "{payload}");
            published += 1;
        }
    }
    assert!(
        published >= 2 * 900 * 1_000 / PORTFOLIO_UPDATE_INTERVAL_MS as usize,
        "only {published} portfolios"
    );
}

#[test]
fn executed_trade_updates_cash_and_position() {
    let mut market = Market::new(SEED, &["alice"]);
    let mut held: BTreeMap<String, f64> = BTreeMap::new();
    let mut cash = None;
    let mut pending: Vec<Value> = Vec::new();
    for event in run_market_for_seconds(&mut market, NOON_MS, 300) {
        match event {
            MarketEvent::TradeExecuted { payload, .. } => pending.push(payload),
            MarketEvent::Portfolio { payload, .. } => {
                for trade in pending.drain(..) {
                    let sign = if trade["side"] == "buy" { 1.0 } else { -1.0 };
                    let symbol = trade["symbol"].as_str().unwrap().to_owned();
                    let quantity = sign * json_number_field(&trade, "quantity");
                    *held.entry(symbol).or_default() += quantity;
                    cash =
                        cash.map(|cash: f64| cash - quantity * json_number_field(&trade, "price"));
                }
                if let Some(cash) = cash {
                    assert_near(cash, json_number_field(&payload, "cash"), 0.01, &payload);
                }
                let positions = payload["positions"].as_array().unwrap();
                let now = positions.iter().map(|p| {
                    (
                        p["symbol"].as_str().unwrap().to_owned(),
                        json_number_field(p, "quantity"),
                    )
                });
                let now: BTreeMap<_, _> = now.collect();
                if cash.is_some() {
                    held.retain(|_, quantity| *quantity > 0.0);
                    assert_eq!(held, now);
                }
                held = now;
                cash = Some(json_number_field(&payload, "cash"));
            }
            _ => {}
        }
    }
    assert!(cash.is_some());
}

#[test]
fn each_user_trades_every_few_seconds_with_some_failures() {
    let mut market = Market::new(SEED, &USERS);
    let mut executed: BTreeMap<String, usize> = BTreeMap::new();
    let mut failed: BTreeMap<String, usize> = BTreeMap::new();
    let mut ids = BTreeSet::new();
    for event in run_market_for_seconds(&mut market, NOON_MS, 700) {
        let (count, user, body) = match event {
            MarketEvent::TradeExecuted { user, payload } => (&mut executed, user, payload),
            MarketEvent::TradeFailed { user, payload } => {
                assert!(!payload["reason"].as_str().unwrap().is_empty());
                (&mut failed, user, payload)
            }
            _ => continue,
        };
        assert!(is_stock(body["symbol"].as_str().unwrap()), "{body}");
        *count.entry(user).or_default() += 1;
        assert!(
            ids.insert(body["tradeId"].as_str().unwrap().to_owned()),
            "duplicate trade id: {body}"
        );
    }
    for user in USERS {
        let (executed, failed) = (executed[user], failed[user]);
        assert!(
            (99..=101).contains(&(executed + failed)),
            "{user}: {executed} + {failed}"
        );
        assert!(
            failed >= 3 && executed > failed,
            "{user}: {executed} + {failed}"
        );
    }
}

#[test]
fn restarted_market_matches_uninterrupted_one() {
    let mut steady = Market::new(SEED, &USERS);
    run_market_for_seconds(&mut steady, NOON_MS, 120);
    let later = NOON_MS + 121_000;
    steady.tick(later);
    let mut restarted = Market::new(SEED, &USERS);
    restarted.tick(later);

    let (a, b) = (
        run_market_for_seconds(&mut steady, later + 250, 30),
        run_market_for_seconds(&mut restarted, later + 250, 30),
    );
    assert!(!a.is_empty());
    assert_eq!(a, b);
}

#[test]
fn different_seeds_give_different_markets() {
    assert_ne!(
        Market::new(1, &USERS).tick(NOON_MS),
        Market::new(2, &USERS).tick(NOON_MS)
    );
}

#[test]
fn a_long_sleep_is_not_followed_by_a_burst_of_old_trades() {
    let mut market = Market::new(SEED, &["alice"]);
    market.tick(NOON_MS);
    let events = market.tick(NOON_MS + 3 * 3_600_000);
    let trades = events.iter().filter(|event| {
        matches!(
            event,
            MarketEvent::TradeExecuted { .. } | MarketEvent::TradeFailed { .. }
        )
    });
    assert!(trades.count() <= 60_000 / 7_000 + 1);
}

#[test]
fn accounts_reset_at_midnight() {
    let mut market = Market::new(SEED, &["alice"]);
    let midnight = day_start_ms(NOON_MS) + DAY_MS;
    market.tick(midnight - 1_000);
    let events = market.tick(midnight);
    let Some(MarketEvent::Portfolio { payload, .. }) = events.last() else {
        panic!("no portfolio at midnight: {events:?}")
    };
    assert_eq!(json_number_field(payload, "dayChange"), 0.0);
    assert_eq!(json_number_field(payload, "cash"), 60_000.0);
}

#[test]
fn backward_clock_step_pauses_or_resets_market() {
    let mut market = Market::new(SEED, &USERS);
    market.tick(NOON_MS);
    assert_eq!(market.tick(NOON_MS - 1_000), []);
    let followed = market.tick(NOON_MS - 3_600_000);
    assert_eq!(
        followed,
        Market::new(SEED, &USERS).tick(NOON_MS - 3_600_000)
    );
}
