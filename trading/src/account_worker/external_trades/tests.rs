use fastrand::Rng;
use tidings_common::files;

use super::*;
use crate::order::OrderReport;

const LOG_START_MS: u64 = 1_800_000_000_000;

fn build_listed_order(order: &str, filled: u32, filled_at: Option<u64>) -> ListedOrder {
    ListedOrder {
        symbol: "AAPL".into(),
        side: "SELL".into(),
        report: OrderReport {
            id: order.into(),
            filled_quantity: filled.into(),
            filled_cost: (filled * 150).into(),
            filled_at,
            ..OrderReport::default()
        },
        ..ListedOrder::default()
    }
}

fn build_sell_fill(id: usize, order: &str, quantity: u32) -> Fill {
    Fill {
        id: id.to_string(),
        broker_order_id: order.into(),
        executed_at: LOG_START_MS + id as u64,
        symbol: "AAPL".into(),
        side: Side::Sell,
        quantity: quantity.into(),
        price: 150.into(),
        ..Fill::default()
    }
}

fn drain_unnotified_trades(log: &mut FillLog) -> Vec<ExternalTrade> {
    let next = || {
        let trade = log.next_unnotified_trade()?.clone();
        log.mark_oldest_trade_notified().unwrap();
        Some(trade)
    };
    std::iter::from_fn(next).collect()
}

/// Fills reach the order list and the fill list with arbitrary delays, and the process crashes at
/// any point, including between two writes.
#[test]
fn share_seen_in_fills_and_order_totals_is_reported_once() {
    for seed in 0..20 {
        let mut rng = Rng::with_seed(seed);
        let dir = tempfile::tempdir().unwrap();
        let paths = FillLogPaths::new(dir.path(), "ann");
        let open = || FillLog::open(paths.clone(), LOG_START_MS).unwrap();
        let mut log = open();
        // Two shares were filled before the account was added.
        let mut totals = BTreeMap::from([("a", 2), ("b", 0)]);
        log.save_preexisting_fills(&[build_listed_order("a", 2, None)], LOG_START_MS)
            .unwrap();
        let (mut fills, mut notified) = (Vec::new(), Vec::new());
        let read = |log: &mut FillLog, fills: &[Fill]| {
            let new = fills.iter().filter(|fill| log.is_new_fill(fill));
            let new: Vec<_> = new.map(|fill| (fill.clone(), true)).collect();
            log.add_fills(&new).unwrap();
        };
        for _ in 0..30 {
            let order = ["a", "b"][rng.usize(0..2)];
            match rng.u8(0..7) {
                0 | 1 => {
                    let quantity = rng.u32(1..10);
                    *totals.get_mut(order).unwrap() += quantity;
                    fills.push(build_sell_fill(fills.len(), order, quantity));
                }
                2 => {
                    let orders = [build_listed_order(order, totals[order], None)];
                    log.add_trades_from_order_totals(&orders, LOG_START_MS, true)
                        .unwrap();
                }
                3 => read(&mut log, &fills[..rng.usize(0..=fills.len())]),
                4 => {
                    let before = files::read_if_exists(&paths.fills_file)
                        .unwrap()
                        .unwrap_or_default();
                    read(&mut log, &fills);
                    fs::write(&paths.fills_file, before).unwrap();
                    log = open();
                }
                5 => notified.extend(drain_unnotified_trades(&mut log)),
                _ => log = open(),
            }
        }
        read(&mut log, &fills);
        notified.extend(drain_unnotified_trades(&mut log));
        let filled: Decimal = fills.iter().map(|fill| fill.quantity).sum();
        let quantity: Decimal = notified.iter().map(|trade| trade.quantity).sum();
        let cost: Decimal = notified.iter().map(|trade| trade.cost).sum();
        let expected = (filled, filled * Decimal::from(150));
        assert_eq!((quantity, cost), expected, "seed {seed}");
        assert_eq!(paths.read_external_trades().unwrap().len(), notified.len());
    }
}

#[test]
fn non_spread_orders_yield_trades_with_broker_timestamps() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = FillLog::open(FillLogPaths::new(dir.path(), "ann"), LOG_START_MS).unwrap();
    let spread = ListedOrder {
        is_multi_instrument: true,
        ..build_listed_order("spread", 1, Some(LOG_START_MS + 3))
    };
    let orders = [
        build_listed_order("first", 1, Some(LOG_START_MS + 1)),
        build_listed_order("second", 1, Some(LOG_START_MS + 2)),
        build_listed_order("before", 1, Some(LOG_START_MS - 1)),
        spread,
    ];
    log.save_preexisting_fills(&orders, LOG_START_MS).unwrap();
    log.add_trades_from_order_totals(&orders, LOG_START_MS + 1_000, true)
        .unwrap();
    let times: Vec<u64> = drain_unnotified_trades(&mut log)
        .iter()
        .map(|it| it.traded_at)
        .collect();
    assert_eq!(times, [LOG_START_MS + 1, LOG_START_MS + 2]);
}

/// The two files are as commit d454573 wrote them after reporting 4 shares of an order.
#[test]
fn upgrade_does_not_repeat_reported_trades() {
    let dir = tempfile::tempdir().unwrap();
    let paths = FillLogPaths::new(dir.path(), "ann");
    let now_ms = timestamp::now_ms() + 1_000;
    let baseline = format!(r#"{{"a":{{"at":{now_ms},"filled":"4","cost":"600"}}}}"#);
    let trade = format!(
        r#"{{"id":"a","symbol":"AAPL","side":"sell","quantity":"4","cost":"600","filled":"4","at":{now_ms}}}"#
    );
    fs::write(&paths.preexisting_fills_file, baseline).unwrap();
    fs::write(&paths.trades_file, format!("\n{trade}\n{trade}")).unwrap();
    let mut log = FillLog::open(paths.clone(), now_ms).unwrap();
    log.add_trades_from_order_totals(&[build_listed_order("a", 4, None)], now_ms, true)
        .unwrap();
    log.add_fills(&[(build_sell_fill(1, "a", 6), true)])
        .unwrap();
    let mut log = FillLog::open(paths.clone(), now_ms).unwrap();
    let ids: Vec<String> = (drain_unnotified_trades(&mut log)
        .iter()
        .map(ExternalTrade::trade_id))
    .collect();
    assert_eq!(ids, ["elsewhere:a:10"]);
    assert_eq!(paths.read_external_trades().unwrap().len(), 2);
}

#[test]
fn multi_day_total_is_deferred_until_fills_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = FillLog::open(FillLogPaths::new(dir.path(), "ann"), LOG_START_MS).unwrap();
    log.save_preexisting_fills(&[], LOG_START_MS).unwrap();
    log.add_trades_from_order_totals(&[build_listed_order("a", 1, None)], LOG_START_MS, false)
        .unwrap();
    assert_eq!(drain_unnotified_trades(&mut log).len(), 1);
    let (orders, next_day_ms) = (
        [build_listed_order("a", 3, None)],
        LOG_START_MS + 24 * 3_600_000,
    );
    for attempt in 0..=MAX_ORDER_TOTALS_SYNC_DEFERRALS {
        log.add_trades_from_order_totals(&orders, next_day_ms, false)
            .unwrap();
        assert_eq!(
            log.next_unnotified_trade().is_some(),
            attempt == MAX_ORDER_TOTALS_SYNC_DEFERRALS
        );
    }
}

/// Schwab's timestamps have a resolution of one second.
#[test]
fn fill_at_log_start_is_new_unless_preexisting() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = FillLog::open(FillLogPaths::new(dir.path(), "ann"), LOG_START_MS).unwrap();
    log.save_preexisting_fills(
        &[build_listed_order("before", 1, Some(LOG_START_MS))],
        LOG_START_MS + 500,
    )
    .unwrap();
    assert!(!log.is_new_fill(&build_sell_fill(0, "before", 1)));
    assert!(log.is_new_fill(&build_sell_fill(0, "after", 1)));
}

#[test]
fn lost_order_has_one_trade_per_broker_order_and_day() {
    const DAY_MS: usize = 24 * 3_600_000;
    let dir = tempfile::tempdir().unwrap();
    let mut log = FillLog::open(FillLogPaths::new(dir.path(), "ann"), LOG_START_MS).unwrap();
    log.save_preexisting_fills(&[], LOG_START_MS).unwrap();
    log.lost_orders.restored_at = LOG_START_MS + 2 * DAY_MS as u64;
    for broker_id in ["a", "b"] {
        log.lost_orders.insert(
            broker_id,
            LostOrder {
                id: "own".into(),
                filled: Decimal::ZERO,
            },
        );
    }
    let fills = [
        (1, "a"),
        (2, "app"),
        (3, "a"),
        (4, "b"),
        (DAY_MS, "b"),
        (3 * DAY_MS, "b"),
    ];
    log.add_fills(&fills.map(|(at, order)| (build_sell_fill(at, order, 1), true)))
        .unwrap();
    let trades = drain_unnotified_trades(&mut log);
    let ids: Vec<String> = trades.iter().map(ExternalTrade::trade_id).collect();
    assert_eq!(
        ids,
        [
            "own:2",
            "elsewhere:app:1",
            "own:3",
            "own:4",
            "elsewhere:b:3"
        ]
    );
    assert_eq!((trades[0].quantity, trades[0].cost), (2.into(), 300.into()));
}
