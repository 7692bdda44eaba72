use super::{super::tests::build_trade, *};
use crate::fees::TradeFee;

const HOUR_MS: u64 = 3_600_000;

/// Runs a script of steps `step_ms` apart: `+10@100` buys, `-10@100` sells, `!10@100` sells with
/// `closeOnly`, and `=10` reports a position. Returns each trade's profit, or `-` if it closes
/// nothing.
fn compute_profits_from_script(steps: &str, step_ms: u64) -> String {
    let (mut trades, mut holdings) = (Vec::new(), Vec::new());
    for (index, step) in steps.split(' ').enumerate() {
        let reported_at = HOUR_MS + index as u64 * step_ms;
        let (kind, numbers) = step.split_at(1);
        let Some((quantity, price)) = numbers.split_once('@') else {
            holdings.push(HoldingsSnapshot {
                reported_at,
                lists_all_positions: true,
                shares_by_symbol: [("AAPL".to_owned(), numbers.parse().unwrap())].into(),
            });
            continue;
        };
        let side = if kind == "+" { Side::Buy } else { Side::Sell };
        trades.push(Trade {
            is_close_only: kind == "!",
            ..build_trade(
                reported_at,
                side,
                quantity.parse().unwrap(),
                price.parse().unwrap(),
            )
        });
    }
    let formatted = |entry: LedgerEntry| match (entry.realized_pnl, entry.unknown_pnl_reason) {
        (Some(profit), None) => profit.to_string(),
        (None, Some(reason)) => format!("{reason:?}"),
        (None, None) => "-".into(),
        (Some(_), Some(_)) => panic!("{entry:?}"),
    };
    let formatted: Vec<String> = compute_ledger_entries(trades, &holdings)
        .into_iter()
        .map(formatted)
        .collect();
    formatted.join(" ")
}

#[test]
fn lots_are_matched_fifo() {
    // In the second sale, three shares close the position and two are sold short.
    let steps = "=0 +10@100 +5@120 =15 -12@130 -5@110 =-2 +2@100 =0";
    assert_eq!(
        compute_profits_from_script(steps, HOUR_MS),
        "- - 320 -30 20"
    );
}

#[test]
fn unknown_cost_basis_affects_only_unexplained_shares() {
    for (steps, expected) in [
        (
            "=100 +10@100 =110 -100@110 =10 -10@110 =0",
            "- HeldBeforeFirstKnownTrade 100",
        ),
        // Data from a release that did not record positions.
        (
            "-5@110 +5@100 =100",
            "HeldBeforeFirstKnownTrade HeldBeforeFirstKnownTrade",
        ),
        // A split, seen before the sale or only after it.
        (
            "=0 +10@1000 =10 =100 -100@110 =0 +1@100 -1@101 =0",
            "- PositionChangedWithoutTrade - 1",
        ),
        (
            "=0 +10@1000 =10 -5@110 =95",
            "- PositionChangedWithoutTrade",
        ),
        // A reverse split; the sale before it is not affected.
        (
            "=0 +110@1 -10@2 =100 =10 -10@11 =0",
            "- 10 PositionChangedWithoutTrade",
        ),
        // Shares were transferred in and sold during an outage.
        ("=0 -10@100 =0 +10@90 =10", "PositionChangedWithoutTrade -"),
    ] {
        assert_eq!(
            compute_profits_from_script(steps, HOUR_MS),
            expected,
            "{steps}"
        );
    }
}

#[test]
fn lagging_positions_do_not_affect_profit() {
    let steps = "=0 +10@100 =0 +5@100 =10 -15@101 =15 =10 =0";
    assert_eq!(compute_profits_from_script(steps, 1_000), "- - 15");
    // A position that is ahead of the broker's clock.
    assert_eq!(
        compute_profits_from_script("=0 =10 +10@100 -10@101 =0", 1_000),
        "- 10"
    );
    // A position from between the fills of a trade.
    assert_eq!(
        compute_profits_from_script("=0 +20@100 =50 +80@100 =100 -100@101 =0", 1_000),
        "- - 100"
    );
    // Only the order reveals this split, as the position may be the one from before the purchase.
    let split = compute_profits_from_script("=0 +10@1000 !100@110 =0 +1@100 =-89", 1_000);
    assert_eq!(split, "- PositionChangedWithoutTrade -");
}

#[test]
fn profit_is_unknown_while_mismatch_could_be_stock_split_or_lag() {
    for steps in ["=0 +10@100 -20@52 =0", "=0 +10@100 =10 -10@55 =10"] {
        assert_eq!(
            compute_profits_from_script(steps, 1_000),
            "- BrokerPositionMismatch"
        );
        assert_eq!(
            compute_profits_from_script(steps, HOUR_MS),
            "- PositionChangedWithoutTrade"
        );
    }
}

/// After a reverse split of 1 for 2, the position equals the sum after the next sale.
#[test]
fn reported_position_does_not_confirm_trades_made_after_it() {
    let position = |reported_at, shares: i64| HoldingsSnapshot {
        reported_at,
        lists_all_positions: true,
        shares_by_symbol: [("AAPL".to_owned(), shares.into())].into(),
    };
    let sold_at = 2 * HOUR_MS + 1_000;
    for sent_and_first_seen_at in [None, Some((sold_at, sold_at))] {
        let sale = Trade {
            sent_and_first_seen_at,
            ..build_trade(sold_at, Side::Sell, 10, 20)
        };
        let trades = vec![build_trade(1, Side::Buy, 20, 10), sale];
        let holdings = [(HOUR_MS, 20), (2 * HOUR_MS, 10), (sold_at + 1_000, 0)];
        let entries =
            compute_ledger_entries(trades, &holdings.map(|(at, shares)| position(at, shares)));
        assert_eq!(
            entries[1].unknown_pnl_reason,
            Some(UnknownPnlReason::PositionChangedWithoutTrade)
        );
    }
}

#[test]
fn opening_fees_count_when_lot_is_closed() {
    let (buy, sell) = (Side::Buy, Side::Sell);
    let mut all = vec![
        build_trade(1, buy, 10, 100),
        build_trade(2, buy, 10, 100),
        build_trade(3, sell, 15, 101),
        build_trade(4, sell, 2, 101),
        build_trade(5, sell, 6, 101),
    ];
    for (trade, fee) in all.iter_mut().zip([10, 20, 15, 4, 6]) {
        trade.fee = TradeFee::Reported(fee.into());
    }
    let net = |all: &[Trade]| {
        let all = compute_ledger_entries(all.to_vec(), &[]).into_iter();
        let net = all.map(|entry| entry.net_pnl.map(|net| i64::try_from(net).unwrap()));
        net.collect::<Vec<_>>()
    };
    // Three of the last six shares are sold short; their fee counts when they are bought back.
    let known = [None, None, Some(15 - 35), Some(2 - 8), Some(3 - 9)];
    assert_eq!(net(&all), known);
    all[1].fee = TradeFee::Unknown;
    assert_eq!(net(&all), [None; 5]);
    // A daily charge is not deducted from individual trades.
    all[1].fee = TradeFee::IncludedInDailyCharge;
    assert_eq!(net(&all)[2], Some(15 - 25));
}
