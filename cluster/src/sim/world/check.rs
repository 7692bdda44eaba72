//! Invariants checked after every step.

use super::{CheckResult, FaultMode, World};
use crate::proto::{Lifecycle, RoomKey};

impl World {
    /// Checks a host against all others.
    pub(super) fn check(&mut self, host: usize) -> CheckResult {
        self.check_local_state(host)
            .map_err(|why| format!("host{host} at {}: {why}", self.now_ms))?;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.check_forwards(host, other)?;
            self.check_forwards(other, host)?;
        }
        Ok(())
    }

    /// Checks that the watermark never decreases, and that the node's state matches its emitted
    /// actions.
    fn check_local_state(&mut self, host: usize) -> CheckResult {
        let Some((process, _)) = self.any_process(host) else {
            return Ok(());
        };
        let node = &process.node;
        let covered = node.ack_watermark().min(node.seq());
        if covered < process.watermark {
            return Err(format!(
                "the ack watermark fell from {} to {covered}",
                process.watermark
            ));
        }
        process.watermark = covered;
        let slot_mask = process
            .slots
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

    /// Checks that `from` forwards every room whose join the watermark of `to` covers.
    fn check_forwards(&mut self, from: usize, to: usize) -> CheckResult {
        if self.kind == FaultMode::Corrupting || self.hosts[from].is_stopped {
            return Ok(());
        }
        let (sender, receiver) = (&self.hosts[from].process, &self.hosts[to].process);
        let (Some(sender), Some(receiver)) = (sender, receiver) else {
            return Ok(());
        };
        let (from_name, to_name) = (&self.hosts[from].name, &self.hosts[to].name);
        let is_seen = receiver
            .node
            .slot_of(from_name, sender.generation)
            .is_some();
        let slot = sender.node.slot_of(to_name, receiver.generation);
        let Some(slot) = slot.filter(|_| is_seen && sender.lifecycle == Lifecycle::Ready) else {
            return Ok(());
        };
        let inbound = sender.node.link_from(to_name, receiver.generation);
        if inbound.is_some() && inbound != receiver.node.link_to(from_name) {
            return Ok(());
        }
        self.stats.pairs_checked += 1;
        if sender.node.route(&[]) & (1 << slot) != 0 {
            // The receiver is sent everything.
            return Ok(());
        }
        for (room, seq) in receiver
            .rooms
            .iter()
            .filter(|it| *it.1 <= receiver.watermark)
        {
            self.stats.guarantees_checked += 1;
            if sender.node.route(&[RoomKey(*room)]) & (1 << slot) == 0 {
                return Err(format!(
                    "host{from} at {} does not forward room {room} to host{to}, which joined it \
                     as {seq} and has ack watermark {}",
                    self.now_ms, receiver.watermark,
                ));
            }
        }
        Ok(())
    }
}
