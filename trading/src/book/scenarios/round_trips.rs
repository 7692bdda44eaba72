//! Scenarios of quick purchases and sales, while the broker's position lags behind them.

use super::{super::positions::MAX_POSITION_UPDATE_LAG_MS, *};

#[test]
fn no_order_counts_as_closing_that_would_open_a_position() {
    let mut closing_count = 0;
    for seed in 0..500 {
        let mut sim = Simulation::new(seed);
        let lag_ms = sim.rng.u64(0..MAX_POSITION_UPDATE_LAG_MS);
        let mut held = sim.rng.i64(-2..=2);
        let mut history = vec![(0, held)];
        for number in 0..12 {
            sim.now_ms += sim.rng.u64(0..15_000);
            if sim.rng.u32(0..10) == 0 {
                sim.crash_and_restart();
            }
            let (id, now) = (number.to_string(), sim.now_ms);
            let reported = history
                .iter()
                .rfind(|(at, _)| at + lag_ms <= now)
                .unwrap()
                .1
                .into();
            sim.book
                .on_positions_reported([("AAPL".into(), Some(reported))].into(), now);
            let (side, sign) = [(Side::Sell, 1), (Side::Buy, -1)][sim.rng.usize(0..2)];
            let quantity = sim.rng.i64(1..=2);
            let request = OrderRequest {
                close_only: Some(true),
                ..OrderRequest::new("AAPL", side, OrderType::Market, quantity)
            };
            let closable = sim.book.closable_quantity(&id, &request, reported, now);
            assert!(closable <= (held * sign).into(), "seed {seed}: {history:?}");

            sim.record_event(&id, OrderEvent::Submitted(request));
            let refusal = sim
                .book
                .check_position_covers_order(&id, reported, Decimal::ZERO, now);
            let is_sent =
                sim.book.next_action(now) == NextAction::RunNow(id.clone(), OrderAction::Send);
            match quantity <= held * sign {
                true => assert_eq!(refusal, None, "seed {seed}: {history:?}"),
                false => assert!(!is_sent, "seed {seed}: {history:?}"),
            }
            closing_count += usize::from(is_sent);

            // The order trades in any case, as it would without `closeOnly`.
            let filled = SimulatedBrokerOrder {
                quantity,
                ..SimulatedBrokerOrder::new(quantity, BrokerOrderStatus::Filled)
            };
            sim.record_event(&id, OrderEvent::AboutToSend);
            sim.record_event(&id, OrderEvent::ReportedByBroker(filled.to_report(&id)));
            held -= quantity * sign;
            history.push((now, held));
        }
    }
    assert!(closing_count > 1_000, "{closing_count}");
}
