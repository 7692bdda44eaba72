//! Scenarios in which the journal is restored from an earlier backup.

use super::*;

impl Simulation {
    pub(super) fn look_up_stored_order(&mut self, id: &str) {
        let name = self.book.find_order(id).unwrap().client_id();
        let report = self.broker_orders.get(&name).map(|it| it.to_report(&name));
        let finding = report.map(|report| match self.has_client_order_ids {
            true => OrderEvent::ReportedByBroker(report),
            false => OrderEvent::AmbiguousMatch(vec![report.id]),
        });
        if let Some(event) = self.book.on_lookup_result(id, finding) {
            self.record_event(id, event);
        }
    }
}

#[test]
fn restored_order_is_neither_sent_again_nor_falsely_refused() {
    let mut replaced_count = 0;
    for seed in 0..400 {
        let mut sim = Simulation::with_client_id_support(seed, seed % 2 == 0);
        sim.faults_disabled = true;
        sim.submit_order(1);
        if sim.rng.bool() {
            sim.tick();
            sim.request_replace("1");
        }
        let requested_len = sim.journal.len();
        (0..40).for_each(|_| sim.tick());
        let placed = Vec::from_iter(sim.broker_orders.keys().cloned());
        replaced_count += usize::from(placed.len() > 1);
        sim.journal
            .truncate(sim.rng.usize(requested_len..=sim.journal.len()));
        sim.now_ms += sim.rng.u64(0..50_000);
        sim.crash_and_restart();
        (0..100).for_each(|_| sim.tick());
        assert!(sim.broker_orders.keys().eq(&placed), "seed {seed}");
        // The fills of broker orders that the book has not recognized become external trades.
        let known = sim.book.known_broker_order_ids();
        let is_own = |(name, it): &(&String, &SimulatedBrokerOrder)| {
            sim.book.is_own_order(&it.to_report(name).id, Some(name))
        };
        let own = sim.broker_orders.iter().filter(is_own);
        let filled: i64 = own.map(|(_, it)| it.filled_quantity).sum();
        let order = sim.book.find_order("1").unwrap();
        assert!(known.contains("broker's 1"), "seed {seed}: {order:?}");
        assert_eq!(
            order.filled_quantity,
            filled.into(),
            "seed {seed}: {order:?}"
        );
    }
    assert!(replaced_count > 20, "{replaced_count}");
}

#[test]
fn stored_order_that_cannot_be_looked_up_is_never_sent() {
    let mut sim = Simulation::new(1);
    sim.submit_order(1);
    sim.crash_and_restart();
    while sim.book.next_overdue_order(sim.now_ms).is_none() {
        if let NextAction::RunNow(id, action) = sim.book.next_action(sim.now_ms) {
            assert_eq!(action, OrderAction::LookUpStoredOrder);
            sim.book.record_action_attempt(&id, action, sim.now_ms);
        }
        sim.now_ms += 1_000;
    }
    sim.tick();
    assert!(!sim.book.is_own_order("broker's 1", Some("1")));
}

#[test]
fn cancel_before_the_lookup_reaches_the_broker_and_a_replacement_waits() {
    let mut sim = Simulation::new(1);
    sim.submit_order(1);
    sim.deliver_order_to_broker("1", SHARES_PER_ORDER, sim.now_ms);
    sim.crash_and_restart();
    sim.request_replace("1");
    assert_eq!(sim.journal.len(), 1);
    sim.record_event("1", OrderEvent::CancelRequested);
    let run = |action| NextAction::RunNow("1".into(), action);
    assert_eq!(
        sim.book.next_action(sim.now_ms),
        run(OrderAction::LookUpStoredOrder)
    );
    sim.look_up_stored_order("1");
    assert_eq!(sim.book.next_action(sim.now_ms), run(OrderAction::Cancel));
}
