//! Seeded half hours with partial entries, halts, outages, splits, trades elsewhere and restarts.
//! Each second, the warnings are compared with the shares that the exchange leaves without a stop.
//! Shorter sessions split a bracket's shares, and then close them through partial fills.

use tidings_trading_common::order_types::{
    BracketExits, limit_order_with_price, stop_order_with_price,
};

use super::*;
use crate::order::BrokerOrderStatus::{Canceled, Expired, Filled, Open};

const SHARES: i64 = 40;
/// A minute, plus the delays of a poll and a restart.
const MAX_WARNING_DELAY_MS: u64 = 80_000;

/// The broker's own state. Order "x" is a plain stop, or the entry of a bracket.
#[derive(Debug, Default)]
struct Exchange {
    is_bracket: bool,
    /// Whether the stop of a partly filled entry is active.
    releases_exits_early: bool,
    held: i64,
    /// Shares that the user has asked to protect.
    wanted: i64,
    entry_filled: i64,
    is_entry_canceled: bool,
    stop_quantity: i64,
    profit_quantity: i64,
    stop_filled: i64,
    profit_filled: i64,
    exit_status: BrokerOrderStatus,
    has_split: bool,
    trades: Vec<SharesAt>,
    /// An old position, and the time until which it is listed.
    stale_position: (i64, u64),
    down_until: u64,
}

#[derive(Default)]
struct Session {
    sim: Simulation,
    exchange: Exchange,
    /// 1 for a long position, and -1 for a short one.
    sign: i64,
    listings: Vec<SharesAt>,
    halted_until: u64,
    /// The exchange's shortfall, and since when the trader could have seen it.
    shortfall: (i64, u64),
    /// Largest number of shares that may have lacked a stop, under either reading of a bracket.
    peak_shortfall: i64,
    warned: i64,
    warning_ids: BTreeSet<String>,
    cut_count: usize,
}

impl Exchange {
    fn shortfall(&self, releases_exits_early: bool) -> i64 {
        let is_active =
            self.exit_status == Open && (self.entry_filled == SHARES || releases_exits_early);
        (self.held.min(self.wanted) - i64::from(is_active) * self.stop_quantity).max(0)
    }

    /// Adjusts the position and the unfilled exits in place (alpacahq/alpaca-py#469).
    fn split(&mut self, ratio: i64) {
        self.held *= ratio;
        self.wanted *= ratio;
        self.stop_quantity *= ratio;
        self.profit_quantity *= ratio;
    }

    /// Fills one exit. A partial fill reduces the other exit
    /// (<https://docs.alpaca.markets/docs/orders-at-alpaca>). A complete fill leaves it for the
    /// trader to cancel, as if their link were lost.
    fn fill_exit(&mut self, is_stop: bool, quantity: i64) {
        let is_partial = quantity < self.stop_quantity - self.stop_filled;
        let (filled, other_quantity) = match is_stop {
            true => (&mut self.stop_filled, &mut self.profit_quantity),
            false => (&mut self.profit_filled, &mut self.stop_quantity),
        };
        *filled += quantity;
        if is_partial {
            *other_quantity -= quantity;
        }
        self.held -= quantity;
        self.wanted -= quantity;
    }

    fn report(&self, id: &str) -> OrderReport {
        let exit = |quantity: i64, filled: i64| {
            let status = if filled == quantity {
                Filled
            } else {
                self.exit_status
            };
            SimulatedBrokerOrder {
                quantity,
                ..SimulatedBrokerOrder::new(filled, status)
            }
            .to_report(id)
        };
        match id {
            "x" if self.is_bracket => {
                let status = if self.entry_filled == SHARES {
                    Filled
                } else if self.is_entry_canceled {
                    Canceled
                } else {
                    Open
                };
                let entry = SimulatedBrokerOrder {
                    quantity: SHARES,
                    ..SimulatedBrokerOrder::new(self.entry_filled, status)
                };
                OrderReport {
                    exit_legs: vec![self.report("x.profit"), self.report("x.loss")],
                    ..entry.to_report(id)
                }
            }
            "x.profit" => exit(self.profit_quantity, self.profit_filled),
            _ => exit(self.stop_quantity, self.stop_filled),
        }
    }
}

impl Session {
    fn new(seed: u64) -> Self {
        let mut sim = Simulation::new(seed);
        let (is_bracket, stop_loss) = (sim.rng.u8(..3) > 0, stop_order_with_price(90));
        let (side, sign) = [(Side::Buy, 1), (Side::Sell, -1)][sim.rng.usize(..2)];
        let mut request = OrderRequest::new("AAPL", side, OrderType::Market, SHARES);
        match is_bracket {
            true => {
                request.bracket_exits = Some(BracketExits {
                    take_profit: limit_order_with_price(130),
                    stop_loss,
                })
            }
            false => {
                (request.side, request.order_type, request.close_only) =
                    (side.opposite(), stop_loss, Some(true))
            }
        }
        sim.record_event("x", OrderEvent::Submitted(request));
        sim.record_event("x", OrderEvent::AboutToSend);
        let wanted = if is_bracket { 0 } else { SHARES };
        let exchange = Exchange {
            is_bracket,
            releases_exits_early: sim.rng.bool(),
            held: wanted + SHARES * sim.rng.i64(0..2),
            wanted,
            entry_filled: wanted,
            stop_quantity: SHARES,
            profit_quantity: SHARES,
            ..Exchange::default()
        };
        Self {
            sim,
            exchange,
            sign,
            ..Self::default()
        }
    }

    fn draw_event(&mut self) {
        let (it, rng, now) = (&mut self.exchange, &mut self.sim.rng, self.sim.now_ms);
        let (is_open, is_entered) = (it.exit_status == Open, it.entry_filled == SHARES);
        let mut traded = 0;
        match rng.u8(..20) {
            0..6 if !is_entered && !it.has_split => {
                let quantity = rng.i64(1..=SHARES).min(SHARES - it.entry_filled);
                it.entry_filled += quantity;
                it.wanted += quantity;
                it.held += quantity;
            }
            6..10 if is_entered => traded = -rng.i64(1..=SHARES).min(it.held),
            10 if is_entered && is_open => traded = (it.stop_quantity - it.held).max(0),
            11 if is_open => it.exit_status = Expired,
            12 if is_open && !it.has_split => {
                (it.has_split, it.stale_position) = (true, (it.held, now + rng.u64(..45_000)));
                it.split(2);
            }
            13..15 => self.halted_until = now + rng.u64(..200_000),
            15..17 => it.down_until = it.down_until.max(now + rng.u64(..200_000)),
            17..19 => self.sim.crash_and_restart(),
            _ => {}
        }
        if traded != 0 {
            it.held += traded;
            it.trades.push(SharesAt {
                quantity: (traded * self.sign).into(),
                at: now - 1,
            });
        }
    }

    fn review(&mut self) {
        let (it, now) = (&self.exchange, self.sim.now_ms);
        let mut view = BrokerView {
            may_lack_trades: now < it.down_until,
            ..BrokerView::default()
        };
        if now >= it.down_until {
            let held = if now < it.stale_position.1 {
                it.stale_position.0
            } else {
                it.held
            };
            let quantity = Decimal::from(held * self.sign);
            if held != 0
                && self
                    .listings
                    .last()
                    .is_none_or(|it| it.quantity != quantity)
            {
                self.listings.push(SharesAt { quantity, at: now });
            }
            view.held.insert("AAPL".into(), quantity);
        }
        view.listings.insert("AAPL".into(), self.listings.clone());
        view.external_trades
            .insert("AAPL".into(), it.trades.clone());
        let mut events = self.sim.book.review_coverage(&view, now).events;
        events.extend(self.sim.book.review_protection(&view, now).events);
        for (id, event) in events {
            self.sim.record_event(&id, event);
        }
    }

    fn run_due_actions(&mut self, is_failing: bool) {
        let (sim, it) = (&mut self.sim, &mut self.exchange);
        sim.book.is_sending_allowed = sim.now_ms >= self.halted_until;
        while let NextAction::RunNow(id, action) = sim.book.next_action(sim.now_ms) {
            sim.book.record_action_attempt(&id, action, sim.now_ms);
            let order = sim.book.find_order(&id).unwrap();
            let event = match action {
                OrderAction::RefuseAfterSendDeadline(why) => Some(order.refusal_event(why.into())),
                OrderAction::CancelOrphanedExitLeg => {
                    let is_closed = it.wanted == 0 && it.stop_filled + it.profit_filled > 0;
                    assert!(is_closed, "{id} was canceled early: {it:?}");
                    Some(OrderEvent::CancelRequested)
                }
                _ if sim.now_ms < it.down_until => None,
                OrderAction::Poll => sim
                    .book
                    .on_poll_result(&id, Some(it.report(&id)), sim.now_ms),
                _ if it.exit_status != Open || is_failing && sim.rng.bool() => None,
                OrderAction::Cancel | OrderAction::ModifyPricesInPlace => {
                    let left = i64::from(order.is_resizing())
                        * i64::try_from(order.modified_quantity()).unwrap();
                    assert!(left >= it.held, "{id} was cut to {left}: {it:?}");
                    match &*id {
                        _ if left == 0 => (it.exit_status, it.wanted) = (Canceled, 0),
                        "x.profit" => it.profit_quantity = left,
                        _ => it.stop_quantity = left,
                    }
                    self.cut_count += 1;
                    None
                }
                other => unreachable!("{other:?}"),
            };
            if let Some(event) = event {
                sim.record_event(&id, event);
            }
        }
    }

    /// Fills the entry, or cancels it after a partial fill. The exits get the size of either its
    /// request or its fills.
    fn end_entry(&mut self) {
        let (it, rng) = (&mut self.exchange, &mut self.sim.rng);
        let filled = rng.i64(1..2 * SHARES).min(SHARES);
        (it.entry_filled, it.held, it.wanted) = (filled, filled, filled);
        it.is_entry_canceled = filled < SHARES;
        if rng.bool() {
            (it.stop_quantity, it.profit_quantity) = (filled, filled);
        }
    }

    /// Runs the trader for long enough to cancel an orphaned exit, sometimes after a restart.
    /// Checks that it then counts the same open shares as the exchange.
    fn settle_bracket(&mut self) {
        if self.sim.rng.u8(..4) == 0 {
            self.sim.crash_and_restart();
        }
        for _ in 0..30 {
            self.sim.now_ms += 1_000;
            self.run_due_actions(false);
        }
        let it = &self.exchange;
        let (open, _) = self.sim.book.open_quantity_and_exits("x").unwrap();
        assert_eq!(open, Decimal::from(it.wanted), "{it:?}");
    }

    fn check_warnings(&mut self) {
        let (it, now) = (&self.exchange, self.sim.now_ms);
        let shortfall = it.shortfall(it.releases_exits_early);
        if shortfall != self.shortfall.0 || now < it.down_until.max(it.stale_position.1) {
            self.shortfall = (shortfall, now);
        }
        self.peak_shortfall = self.peak_shortfall.max(it.shortfall(false));
        while let Some(notification) = self.sim.book.next_notification().cloned() {
            if let NotificationKind::PositionUnprotected(quantity) = notification.kind {
                let quantity = quantity.try_into().unwrap();
                // Without a list of positions, all of the stop's shares count.
                let limit = if now < it.down_until.max(it.stale_position.1) {
                    it.wanted
                } else {
                    self.peak_shortfall
                };
                assert!(
                    self.warned < quantity && quantity <= limit,
                    "warned of {quantity} after {}: {it:?}",
                    self.warned
                );
                assert!(self.warning_ids.insert(notification.id.clone()));
                self.warned = quantity;
            }
            self.sim.record_event(
                &notification.order_id,
                OrderEvent::NotificationDelivered(notification.id),
            );
        }
        if it.shortfall(false) == 0 && now >= it.down_until {
            self.warned = 0;
        }
        let is_overdue = now > self.shortfall.1 + MAX_WARNING_DELAY_MS;
        assert!(
            !is_overdue || self.warned >= shortfall,
            "no warning of {shortfall} shares: {it:?}"
        );
    }
}

#[test]
fn every_lasting_shortfall_at_the_exchange_gives_one_warning() {
    let (mut warning_count, mut cut_count) = (0, 0);
    for seed in 0..500 {
        println!("seed {seed}");
        let mut session = Session::new(seed);
        for second in 0..1_800 {
            let is_eventful = (10..1_200).contains(&second);
            session.sim.now_ms += 1_000;
            if second % 5 == 0 {
                if is_eventful && second % 15 == 0 && session.sim.rng.u8(..4) == 0 {
                    session.draw_event();
                }
                session.review();
            }
            session.run_due_actions(is_eventful);
            session.check_warnings();
        }
        // Only a split or an open entry leaves doubt about an excess.
        let it = &session.exchange;
        if it.exit_status == Open && it.entry_filled == SHARES && !it.has_split {
            let largest = it
                .stop_quantity
                .max(i64::from(it.is_bracket) * it.profit_quantity);
            assert!(largest <= it.held, "the exits are too large: {it:?}");
        }
        warning_count += session.warning_ids.len();
        cut_count += session.cut_count;
    }
    assert!(
        warning_count > 300 && cut_count > 200,
        "{warning_count} {cut_count}"
    );
}

#[test]
fn exits_stay_until_all_split_shares_are_closed() {
    for seed in 0..500 {
        println!("seed {seed}");
        let mut session = Session::new(seed);
        if !session.exchange.is_bracket {
            continue;
        }
        session.end_entry();
        session.settle_bracket();
        for _ in 0..session.sim.rng.u8(..3) {
            session.exchange.split(session.sim.rng.i64(2..=5));
            // One poll may show both the split and the next change.
            if session.sim.rng.bool() {
                session.settle_bracket();
            }
        }
        while session.exchange.wanted > 0 {
            let quantity = session.sim.rng.i64(1..=session.exchange.wanted);
            session.exchange.fill_exit(session.sim.rng.bool(), quantity);
            session.settle_bracket();
        }
        let it = &session.exchange;
        assert_eq!(it.exit_status, Canceled, "an exit is left open: {it:?}");
    }
}
