//! Runs the planner against models of load balancers.

use std::collections::VecDeque;

use proptest::{collection::vec, prelude::proptest};

use super::*;

const RATE: usize = 100;
const THREE_OF_SIX: [usize; 6] = [1000, 1000, 1000, 0, 0, 0];

#[derive(Clone, Copy, Debug)]
enum Balancer {
    RoundRobin,
    LeastConnections,
    Random,
    Sticky,
}

struct Simulation {
    nodes: Vec<NodeLoad>,
    balancer: Balancer,
    /// The balancer's position, or the state of its random numbers.
    turn: u64,
    reconnect_delay_s: u64,
    now_s: u64,
    closed: usize,
}

impl Simulation {
    fn new(balancer: Balancer, loads: &[usize]) -> Self {
        let node = |(index, clients): (usize, &usize)| NodeLoad {
            name: index.to_string().into(),
            clients: *clients,
            capacity: None,
            availability: Availability::Ready,
        };
        Self {
            nodes: loads.iter().enumerate().map(node).collect(),
            balancer,
            turn: 0,
            reconnect_delay_s: 2,
            now_s: 0,
            closed: 0,
        }
    }

    fn loads(&self) -> Vec<usize> {
        self.nodes.iter().map(|it| it.clients).collect()
    }

    fn reconnect(&mut self, origin: usize) {
        let accepts = |index: &usize| {
            let node = &self.nodes[*index];
            node.availability == Availability::Ready && node.capacity != Some(node.clients)
        };
        let open: Vec<usize> = (0..self.nodes.len()).filter(accepts).collect();
        self.turn = self.turn.wrapping_add(1);
        let chosen = match self.balancer {
            Balancer::RoundRobin => open[self.turn as usize % open.len()],
            Balancer::LeastConnections => *open
                .iter()
                .min_by_key(|it| self.nodes[**it].clients)
                .unwrap(),
            Balancer::Random => {
                self.turn = self.turn.wrapping_mul(6_364_136_223_846_793_005);
                open[(self.turn >> 33) as usize % open.len()]
            }
            Balancer::Sticky => origin,
        };
        self.nodes[chosen].clients += 1;
    }

    fn run(&mut self) -> Outcome {
        self.run_with(|_| {})
    }

    /// Runs a rebalance, and calls `disturb` before each step. The planner sees loads a step late.
    fn run_with(&mut self, mut disturb: impl FnMut(&mut Self)) -> Outcome {
        let (mut planner, mut away) = (Planner::new(RATE), VecDeque::new());
        for now_s in 0..100_000 {
            self.now_s = now_s;
            disturb(self);
            let step = planner.step(&self.nodes, Duration::from_secs(now_s));
            while let Some(&(_, origin)) = away.front().filter(|(due_s, _)| *due_s <= now_s) {
                away.pop_front();
                self.reconnect(origin);
            }
            let counts = match step {
                Step::Wait => continue,
                Step::Close(counts) => counts,
                Step::Finish(outcome) => return outcome,
            };
            assert!(counts.iter().sum::<usize>() <= RATE);
            for (index, count) in counts.into_iter().enumerate() {
                self.nodes[index].clients -= count;
                self.closed += count;
                away.extend(vec![(now_s + self.reconnect_delay_s, index); count]);
            }
        }
        panic!("the rebalance did not end");
    }
}

#[test]
fn three_nodes_even_out_to_six_within_two_minutes() {
    // Two of the balancers return half of the clients to the nodes that have too many.
    for (balancer, reconnects) in [
        (Balancer::LeastConnections, 1350..=1500),
        (Balancer::RoundRobin, 2700..=3000),
        (Balancer::Random, 2500..=3300),
    ] {
        let mut sim = Simulation::new(balancer, &THREE_OF_SIX);
        assert_eq!(sim.run(), Outcome::Balanced, "{balancer:?}");
        assert!(sim.loads().iter().all(|it| (450..=550).contains(it)));
        assert!(reconnects.contains(&sim.closed), "{}", sim.closed);
        assert!(sim.now_s < 120);
    }
}

#[test]
fn slow_progress_towards_twelfth_node_is_not_taken_for_stickiness() {
    let mut loads = [1000; 12];
    loads[11] = 0;
    for balancer in [Balancer::RoundRobin, Balancer::Random] {
        assert_eq!(Simulation::new(balancer, &loads).run(), Outcome::Balanced);
    }
}

#[test]
fn sticky_balancer_costs_one_sample() {
    let mut sim = Simulation::new(Balancer::Sticky, &THREE_OF_SIX);
    assert_eq!((sim.run(), sim.closed), (Outcome::NoProgress, 120));
}

#[test]
fn even_or_tiny_loads_are_left_alone() {
    for loads in [&[0, 0][..], &[2, 0, 0], &[1090, 1000, 910], &[500]] {
        let mut sim = Simulation::new(Balancer::RoundRobin, loads);
        assert_eq!((sim.run(), sim.closed), (Outcome::Balanced, 0));
    }
}

#[test]
fn slow_clients_are_awaited_and_missing_ones_end_the_rebalance() {
    for (delay_s, expected) in [
        (10, (Outcome::Balanced, 500)),
        (1000, (Outcome::ClientsMissing, 40)),
    ] {
        let mut sim = Simulation::new(Balancer::LeastConnections, &[1000, 0]);
        sim.reconnect_delay_s = delay_s;
        assert_eq!((sim.run(), sim.closed), expected);
    }
}

#[test]
fn full_and_unready_nodes_leave_their_share_to_others() {
    let mut sim = Simulation::new(Balancer::LeastConnections, &[900, 0, 0, 7]);
    sim.nodes[2].capacity = Some(100);
    sim.nodes[3].availability = Availability::NotReady;
    assert_eq!(sim.run(), Outcome::Balanced);
    assert_eq!(sim.loads(), [400, 400, 100, 7]);
}

#[test]
fn nothing_is_closed_beside_a_failing_or_older_node() {
    for (availability, outcome) in [
        (Availability::Draining, Outcome::Unstable),
        (Availability::EventsNotKept, Outcome::Unstable),
        (Availability::NoLinkedServer, Outcome::Unstable),
        (Availability::Unreachable, Outcome::Unstable),
    ] {
        let mut sim = Simulation::new(Balancer::RoundRobin, &THREE_OF_SIX);
        sim.nodes[5].availability = availability;
        assert_eq!((sim.run(), sim.closed), (outcome, 0));
    }
}

#[test]
fn drain_pauses_a_round() {
    let mut sim = Simulation::new(Balancer::RoundRobin, &THREE_OF_SIX);
    let outcome = sim.run_with(|sim| match sim.now_s {
        1 => sim.nodes[5].availability = Availability::Draining,
        20 => {
            assert_eq!(sim.closed, RATE);
            sim.nodes.pop();
        }
        _ => {}
    });
    assert_eq!(outcome, Outcome::Balanced);
}

#[test]
fn flapping_node_cannot_prolong_a_rebalance() {
    for (period_s, expected) in [(1, Outcome::Unstable), (5, Outcome::LimitReached)] {
        let mut sim = Simulation::new(Balancer::Sticky, &THREE_OF_SIX);
        let outcome = sim.run_with(|sim| {
            let states = [Availability::Ready, Availability::NotReady];
            sim.nodes[5].availability = states[(sim.now_s / period_s % 2) as usize];
        });
        assert_eq!(outcome, expected);
    }
}

proptest! {
    #[test]
    fn rebalance_ends_within_its_budget(loads in vec(0..300_usize, 1..13), seed in 0..u64::MAX) {
        for balancer in [Balancer::Random, Balancer::Sticky] {
            let mut sim = Simulation::new(balancer, &loads);
            sim.turn = seed;
            sim.run();
            assert!(sim.closed <= MAX_RECONNECTS_PER_CLIENT * loads.iter().sum::<usize>());
        }
    }

    #[test]
    fn shares_hold_all_clients_within_capacity(nodes in vec((0..50_usize, 0..50_usize), 1..8)) {
        let (loads, capacities): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
        let mut nodes = Simulation::new(Balancer::Sticky, &loads).nodes;
        for (node, capacity) in nodes.iter_mut().zip(&capacities) {
            node.capacity = Some(*capacity);
        }
        let shares = compute_shares(&nodes);
        assert_eq!(shares.iter().sum::<usize>(), loads.iter().sum::<usize>());
        assert!((0..loads.len()).all(|it| shares[it] <= loads[it].max(capacities[it])));
    }
}
