//! The task that ticks the state machine and executes its actions in order.

use std::sync::Arc;

use tokio::time::{Instant, sleep_until};

use super::{Core, Link, dial};
use crate::{ClusterEvent, Peer, aligned_timer, proto::Action};

/// Maximum delay of the next tick after an event, or while the state machine has time-dependent
/// work. When it is idle, the next aligned tick is soon enough.
const ACTIVE_TICK_MS: u64 = 100;

/// Runs until the cluster stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut due = Instant::now();
    loop {
        if Instant::now() >= due {
            let (now, random) = (core.now_ms(), super::random());
            let next = core.update(|node, now| node.tick(now, random));
            due = match next >= now + ACTIVE_TICK_MS && core.node().is_idle() {
                true => aligned_timer::next_tick_after(Instant::now()),
                false => core.instant_at(next),
            };
        }
        let actions = core.node().actions();
        for action in actions {
            execute(&core, action);
        }
        // All branches are cancel-safe: missed actions are picked up in the next iteration.
        tokio::select! {
            () = core.actions_ready.notified() => due = due.min(core.instant_at(core.now_ms() + ACTIVE_TICK_MS)),
            () = sleep_until(due) => {}
            () = core.stop.cancelled() => return,
        }
    }
}

fn execute(core: &Arc<Core>, action: Action) {
    let application = &core.application;
    match action {
        Action::Dial { address } => {
            core.tasks.spawn(dial::run(core.clone(), address));
        }
        Action::CloseLink(id) => match core.link(id) {
            Some(Link::Outbound(link)) => link.connection.close(0_u32.into(), b"hangup"),
            Some(Link::Inbound(connection)) => connection.close(0_u32.into(), b"hangup"),
            None => {}
        },
        Action::WakeWriter(id) => {
            if let Some(Link::Outbound(link)) = core.link(id) {
                link.wake.notify_one();
            }
        }
        Action::Linked { slot, link } => {
            if let Some(Link::Outbound(link)) = core.link(link) {
                core.set_slot(slot, Some(link));
            }
        }
        Action::Unlinked { slot } => core.set_slot(slot, None),
        Action::PeerUp {
            name,
            generation,
            address,
            ..
        } => {
            tracing::info!(peer = %name, %address, generation, "a peer is up");
            application.on_event(ClusterEvent::PeerUp(Peer { name, generation }));
        }
        Action::PeerDown { name, slot } => {
            let has_left = core.departed().has_left(&name);
            match has_left {
                true => tracing::info!(peer = %name, "a peer has left"),
                false => tracing::info!(peer = %name, "a peer is down"),
            }
            core.peer_lost.notify_one();
            core.set_slot(slot, None);
            core.reset_received(&name);
            application.on_event(ClusterEvent::PeerDown(name));
        }
        Action::PeerState { slot, lifecycle } => {
            let names = core.peer_names(1 << slot);
            let peer = names.first().map(|name| &**name);
            tracing::debug!(peer, state = lifecycle.name(), "peer state changed");
        }
        Action::Lifecycle(lifecycle) => {
            tracing::info!(
                state = lifecycle.name(),
                "this node's cluster state changed"
            );
            core.local_state
                .send_modify(|own| own.lifecycle = lifecycle);
        }
        Action::InterestChanged(mark) => core
            .local_state
            .send_modify(|own| own.interest = Some(mark)),
        Action::AckWatermark(watermark) => {
            application.on_event(ClusterEvent::AckWatermark(watermark))
        }
        Action::RemoteCounts { key, parts } => {
            application.on_event(ClusterEvent::RemoteCounts { key, parts })
        }
        Action::Conflict { address, refused } => {
            tracing::error!(node = %core.config.node, by = %address, why = %refused,
                "another node rejected this one; if this persists, check cluster.name, node.name \
                 and the nodes' versions");
        }
    }
}
