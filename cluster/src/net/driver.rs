//! The task that ticks the state machine and executes its actions in order.

use std::sync::Arc;

use tokio::time::{Instant, sleep_until};

use super::{ClusterCore, Link, dial};
use crate::{ClusterEvent, Peer, aligned_timer, proto::Action};

/// Maximum delay of the next tick after an event, or while the state machine has time-dependent
/// work. When it is idle, the next aligned tick is soon enough.
const ACTIVE_TICK_INTERVAL_MS: u64 = 100;

/// Ticks the state machine and executes its actions until the cluster stops.
pub(crate) async fn run(core: Arc<ClusterCore>) {
    let mut due = Instant::now();
    // The peers that are down and have not expired.
    let mut silent_peers: Vec<Arc<str>> = Vec::new();
    loop {
        if Instant::now() >= due {
            let (now, random) = (core.uptime_ms(), super::random_u64());
            let next = core.update_state_machine(|node, now| node.tick(now, random));
            tick_forward_queues(&core);
            due = match next >= now + ACTIVE_TICK_INTERVAL_MS && core.state_machine().is_idle() {
                true => aligned_timer::next_tick_after(Instant::now()),
                false => core.instant_from_uptime_ms(next),
            };
        }
        let actions = core.state_machine().take_actions();
        for action in actions {
            match &action {
                Action::PeerUp { name, .. } => silent_peers.retain(|it| it != name),
                Action::PeerDown { name, .. } => silent_peers.push(name.clone()),
                Action::TickAt(time_ms) => due = due.min(core.instant_from_uptime_ms(*time_ms)),
                _ => {}
            }
            execute_action(&core, action);
        }
        for name in silent_peers.extract_if(.., |name| {
            core.forward_queues.read().mask_of_peer(name) == 0
        }) {
            core.app_callbacks.on_event(ClusterEvent::PeerExpired(name));
        }
        // All branches are cancel-safe: missed actions are picked up in the next iteration.
        tokio::select! {
            () = core.actions_ready_notify.notified() => due = due.min(core.instant_from_uptime_ms(core.uptime_ms() + ACTIVE_TICK_INTERVAL_MS)),
            () = sleep_until(due) => {}
            () = core.shutdown_token.cancelled() => return,
        }
    }
}

/// Expires held frames, and keeps dialing the peers that the others wait for.
fn tick_forward_queues(core: &ClusterCore) {
    let has_left = |peer: &Peer| core.departed_nodes().has_left(&peer.name, peer.generation);
    core.update_forward_queues(|queues, now| queues.tick(now, has_left));
    let addresses = core.forward_queues.read().held_addresses();
    for address in addresses {
        core.update_state_machine(|node, now| node.request_prompt_dial(address, now));
    }
}

fn execute_action(core: &Arc<ClusterCore>, action: Action) {
    let application = &core.app_callbacks;
    match action {
        Action::Dial { address } => {
            // The state machine would wait for the end of this dial forever.
            let dial = dial::dial_and_run_link(core.clone(), address);
            core.tasks
                .spawn(tidings_util::vital::supervise("link", || true, dial));
        }
        Action::CloseLink(id) => {
            if let Some(link) = core.link_by_id(id) {
                link.connection().close(0_u32.into(), b"hangup");
            }
        }
        // `run` has moved its timer.
        Action::TickAt(_) => {}
        Action::WakeLinkWriter(id) => {
            if let Some(Link::Outbound(link)) = core.link_by_id(id) {
                link.control_frame_notify.notify_one();
            }
        }
        Action::PeerLinked { peer_slot, link } => {
            if let Some(Link::Outbound(link)) = core.link_by_id(link) {
                let writer = link.forwarded_frame_notify.clone();
                core.forward_queues
                    .write()
                    .on_peer_linked(peer_slot, link.id, writer);
                core.set_link_for_peer_slot(peer_slot, Some(link));
            }
        }
        Action::PeerUnlinked { peer_slot } => {
            core.set_link_for_peer_slot(peer_slot, None);
            core.update_forward_queues(|queues, now| queues.on_peer_unlinked(peer_slot, now));
        }
        Action::PeerUp {
            name,
            generation,
            address,
            peer_slot,
        } => {
            tracing::info!(peer = %name, %address, generation, "a peer is up");
            let peer = Peer { name, generation };
            core.update_forward_queues(|queues, now| {
                queues.on_peer_up(peer_slot, &peer, address, now)
            });
            application.on_event(ClusterEvent::PeerUp(peer));
        }
        Action::PeerDown { name, peer_slot } => {
            let has_left = core.departed_nodes().has_announced_shutdown(&name);
            match has_left {
                true => tracing::info!(peer = %name, "a peer has left"),
                false => tracing::warn!(peer = %name, "a peer is down"),
            }
            core.peer_lost_notify.notify_one();
            core.set_link_for_peer_slot(peer_slot, None);
            core.forward_queues.write().on_peer_down(peer_slot);
            tick_forward_queues(core);
            core.reset_received_stats(&name);
            application.on_event(ClusterEvent::PeerDown(name));
        }
        Action::PeerLifecycleChanged {
            peer_slot,
            lifecycle,
        } => {
            let names = core.peer_names_in_mask(1 << peer_slot);
            let peer = names.first().map(|name| &**name);
            tracing::debug!(peer, state = lifecycle.name(), "peer state changed");
        }
        Action::PublishLifecycle(lifecycle) => {
            tracing::info!(
                state = lifecycle.name(),
                "this node's cluster state changed"
            );
            core.local_gossip_state
                .send_modify(|own| own.lifecycle = lifecycle);
        }
        Action::PublishRoomInterest(mark) => core
            .local_gossip_state
            .send_modify(|own| own.room_interest_summary = Some(mark)),
        Action::AckedJoinSeqChanged(watermark) => {
            application.on_event(ClusterEvent::AckedJoinSeqChanged(watermark))
        }
        Action::RemoteCountsChanged {
            counter_key,
            amounts_with_ttl,
        } => application.on_event(ClusterEvent::RemoteCountsChanged {
            counter_key,
            amounts_with_ttl,
        }),
        Action::ReportConfigConflict { address, rejection } => {
            tracing::error!(node = %core.config.node_name, by = %address, why = %rejection,
                "another node rejected this one; if this persists, check cluster.name, node.name, \
                 cluster.label and the nodes' versions");
        }
    }
}
