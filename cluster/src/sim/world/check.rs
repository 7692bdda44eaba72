//! Invariants checked after every step.

use super::{CheckResult, FrameFaultMode, SimWorld};
use crate::proto::{NodeLifecycle, RoomKey};

impl SimWorld {
    /// Checks the invariants of one host's node, on its own and paired with every other host.
    pub(super) fn check_invariants(&mut self, host: usize) -> CheckResult {
        self.check_local_state(host)
            .map_err(|why| format!("host{host} at {}: {why}", self.now_ms))?;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.check_room_forwarding(host, other)?;
            self.check_room_forwarding(other, host)?;
        }
        Ok(())
    }

    /// Checks that a node's ack watermark never decreases, and that its state matches the actions
    /// that it emitted.
    fn check_local_state(&mut self, host: usize) -> CheckResult {
        let Some((process, _)) = self.process_and_clock(host) else {
            return Ok(());
        };
        let node = &process.node;
        let covered = node.acked_join_seq().min(node.last_room_change_seq());
        if covered < process.acked_join_seq {
            return Err(format!(
                "the ack watermark fell from {} to {covered}",
                process.acked_join_seq
            ));
        }
        process.acked_join_seq = covered;
        let slot_mask = process
            .peer_names_by_slot
            .keys()
            .fold(0, |mask, slot| mask | 1_u64 << slot);
        if slot_mask != node.peer_mask() {
            return Err(format!(
                "the reported slots {slot_mask:b} differ from the node's"
            ));
        }
        if process.lifecycle != node.lifecycle() {
            return Err("a lifecycle change was not reported".into());
        }
        Ok(())
    }

    /// Checks that host `from` forwards to host `to` every room whose join `to` considers
    /// acknowledged.
    fn check_room_forwarding(&mut self, from: usize, to: usize) -> CheckResult {
        if self.frame_fault_mode == FrameFaultMode::CorruptFrames || self.hosts[from].is_paused {
            return Ok(());
        }
        let (sender, receiver) = (&self.hosts[from].process, &self.hosts[to].process);
        let (Some(sender), Some(receiver)) = (sender, receiver) else {
            return Ok(());
        };
        let (from_name, to_name) = (&self.hosts[from].name, &self.hosts[to].name);
        let is_seen = receiver
            .node
            .slot_of_peer(from_name, sender.generation)
            .is_some();
        let slot = sender.node.slot_of_peer(to_name, receiver.generation);
        let Some(slot) = slot.filter(|_| is_seen && sender.lifecycle == NodeLifecycle::Ready)
        else {
            return Ok(());
        };
        let inbound = sender.node.inbound_link_from(to_name, receiver.generation);
        if inbound.is_some() && inbound != receiver.node.outbound_link_to(from_name) {
            return Ok(());
        }
        self.stats.pairs_checked += 1;
        if sender.node.interested_peer_mask(&[]) & (1 << slot) != 0 {
            // The receiver is sent everything.
            return Ok(());
        }
        for (room, seq) in receiver
            .join_seq_by_room
            .iter()
            .filter(|it| *it.1 <= receiver.acked_join_seq)
        {
            self.stats.guarantees_checked += 1;
            if sender.node.interested_peer_mask(&[RoomKey(*room)]) & (1 << slot) == 0 {
                return Err(format!(
                    "host{from} at {} does not forward room {room} to host{to}, which joined it \
                     as {seq} and has ack watermark {}",
                    self.now_ms, receiver.acked_join_seq,
                ));
            }
        }
        Ok(())
    }
}
