//! Simulated links: dials, frames in flight, and losses that each end detects separately.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::host::address;
use super::{CheckResult, Event, FaultMode, World};
use crate::proto::{ControlFrame, Hello, InterestChange, LinkId, Rejection, RoomKey};

const LINK_CHECK_INTERVAL_MS: u64 = 500;
const DIAL_TIMEOUT_MS: u64 = 2000;

#[derive(Default)]
pub(super) struct SimLink {
    /// Host and boot number of the dialer.
    pub(super) from: (usize, u64),
    /// Host and boot number of the target. The boot number is 0 until the dial arrives.
    pub(super) to: (usize, u64),
    frames: VecDeque<ControlFrame>,
    /// Arrival time of the last frame in flight.
    last_arrival_ms: u64,
    /// Whether the dialer considers the link up.
    pub(super) is_out_up: bool,
    /// Whether the target considers the link up.
    pub(super) is_in_up: bool,
    /// Whether the dialer has received its dial's result, as it always does eventually.
    is_dial_complete: bool,
    /// Whether the link is broken, even if neither end has noticed.
    pub(super) is_lost: bool,
    /// Time since which the ends cannot reach each other.
    silent_since_ms: Option<u64>,
    idle_timeout_ms: u64,
}

/// Result of a dial.
#[derive(Clone, Debug)]
pub(super) enum DialResult {
    Up(Hello),
    Refused(Rejection),
    Timeout,
}

impl World {
    pub(super) fn begin_dial(&mut self, host: usize, to: SocketAddr) {
        let target = (0..self.hosts.len()).find(|host| address(*host) == to);
        let Some((target, boot)) = target.zip(self.any_process(host).map(|it| it.0.boot)) else {
            return;
        };
        self.next_id += 1;
        let link = LinkId(self.next_id);
        let wire = SimLink {
            from: (host, boot),
            to: (target, 0),
            idle_timeout_ms: 1000 + self.rng.below(5000),
            ..SimLink::default()
        };
        self.links.insert(link, wire);
        let slow = if self.rng.percent(15) { 1500 } else { 1 };
        let delay = self.random_delay() + self.rng.below(slow);
        if self.can_reach(host, target)
            && self.can_reach(target, host)
            && !self.hosts[target].is_stopped
        {
            self.schedule(delay, Event::DialArrived(link));
        } else {
            self.schedule(
                DIAL_TIMEOUT_MS,
                Event::DialCompleted(link, DialResult::Timeout),
            );
        }
    }

    pub(super) fn on_dial_arrived(&mut self, link: LinkId) -> CheckResult {
        let Some(wire) = self.links.get(&link) else {
            return Ok(());
        };
        let (from, target) = (wire.from, wire.to.0);
        let delay = self.random_delay();
        let hello = self.process(from.0, from.1).map(|it| it.0.node.hello());
        let Some((hello, (process, now_ms))) = hello.zip(self.any_process(target)) else {
            self.schedule(delay, Event::DialCompleted(link, DialResult::Timeout));
            return Ok(());
        };
        let boot = process.boot;
        let answer = match process.node.on_inbound_hello(link, hello, now_ms) {
            Ok(()) => DialResult::Up(process.node.hello()),
            Err(refused) => DialResult::Refused(refused),
        };
        if let (DialResult::Up(_), Some(wire)) = (&answer, self.links.get_mut(&link)) {
            wire.to.1 = boot;
            wire.is_in_up = true;
            self.schedule(LINK_CHECK_INTERVAL_MS, Event::LinkCheck(link));
        }
        self.schedule(delay, Event::DialCompleted(link, answer));
        self.run_actions(target)
    }

    pub(super) fn on_dial_completed(&mut self, link: LinkId, answer: DialResult) -> CheckResult {
        let random = self.rng.next();
        let Some(wire) = self.links.get_mut(&link) else {
            return Ok(());
        };
        // The link may have broken before the result arrived.
        let answer = if wire.is_lost {
            DialResult::Timeout
        } else {
            answer
        };
        wire.is_dial_complete = true;
        wire.is_out_up = matches!(answer, DialResult::Up(_));
        let ((host, boot), to) = (wire.from, address(wire.to.0));
        let is_up = wire.is_out_up;
        if let Some((process, now_ms)) = self.process(host, boot) {
            match answer {
                DialResult::Up(hello) => process.node.on_outbound_up(link, to, hello, now_ms),
                DialResult::Refused(refused) => {
                    process.node.on_dial_rejected(to, refused, now_ms, random);
                }
                DialResult::Timeout => {
                    process.node.on_dial_failed(to, now_ms, random);
                }
            }
        }
        if !is_up {
            self.break_link(link);
        }
        self.run_actions(host)
    }

    /// Writes up to three frames to a link.
    pub(super) fn write_frames(&mut self, link: LinkId) -> CheckResult {
        for _ in 0..1 + self.rng.below(3) {
            let Some(wire) = self.links.get(&link).filter(|wire| wire.is_out_up) else {
                return Ok(());
            };
            let (host, boot) = wire.from;
            let Some((process, now_ms)) = self.process(host, boot) else {
                return Ok(());
            };
            let Some(frame) = process.node.next_frame(link, now_ms) else {
                return self.run_actions(host);
            };
            let read = ControlFrame::decode(frame.encode());
            if read.as_ref() != Ok(&Some(frame)) {
                return Err(format!("a frame does not round-trip: {read:?}"));
            }
            if let Ok(Some(frame)) = read {
                self.send(link, frame);
            }
            self.run_actions(host)?;
        }
        let after = self.rng.below(20);
        self.schedule(after, Event::LinkWritable(link));
        Ok(())
    }

    fn send(&mut self, link: LinkId, frame: ControlFrame) {
        let (delay, world_ms) = (self.random_delay(), self.now_ms);
        if let Some(wire) = self.links.get_mut(&link).filter(|wire| !wire.is_lost) {
            wire.frames.push_back(frame);
            wire.last_arrival_ms = wire.last_arrival_ms.max(world_ms + delay);
            let after = wire.last_arrival_ms - world_ms;
            self.schedule(after, Event::FrameArrived(link));
        }
    }

    pub(super) fn deliver_frame(&mut self, link: LinkId) -> CheckResult {
        let Some(wire) = self.links.get(&link).filter(|wire| wire.is_in_up) else {
            return Ok(());
        };
        let (from, (host, boot)) = (wire.from.0, wire.to);
        if !self.can_reach(from, host) {
            // Retransmit until the link times out.
            self.schedule(100, Event::FrameArrived(link));
            return Ok(());
        }
        let frame = self
            .links
            .get_mut(&link)
            .and_then(|wire| wire.frames.pop_front());
        let Some(frame) = frame.and_then(|frame| self.inject_frame_fault(frame)) else {
            return Ok(());
        };
        self.stats.count_frame(&frame);
        let Some((process, now_ms)) = self.process(host, boot) else {
            return Ok(());
        };
        let read = process.node.on_frame(link, frame, now_ms);
        read.map_err(|why| format!("host{host} at {}: {why}", self.now_ms))?;
        self.run_actions(host)
    }

    /// Drops or corrupts a frame, depending on the world's fault mode.
    fn inject_frame_fault(&mut self, mut frame: ControlFrame) -> Option<ControlFrame> {
        if self.faults_stopped || self.kind == FaultMode::Reliable || !self.rng.percent(8) {
            return Some(frame);
        }
        let bit = 1 << self.rng.below(64);
        match (&mut frame, self.kind) {
            (
                ControlFrame::Snapshot { .. } | ControlFrame::Delta { .. } | ControlFrame::Resync,
                FaultMode::Dropping,
            ) => {
                self.stats.frame_faults += 1;
                return None;
            }
            (ControlFrame::Snapshot { rooms, .. }, FaultMode::Corrupting) => {
                if let Some(room) = rooms.first_mut() {
                    self.stats.frame_faults += 1;
                    room.0 ^= bit;
                }
            }
            (ControlFrame::Delta { changes, .. }, FaultMode::Corrupting) => {
                if let Some(change) = changes.first_mut() {
                    self.stats.frame_faults += 1;
                    *change = InterestChange::Join(RoomKey(change.room().0 ^ bit));
                }
            }
            _ => {}
        }
        Some(frame)
    }

    /// Breaks a link whose ends have been unable to reach each other for its idle timeout.
    pub(super) fn check_idle_timeout(&mut self, link: LinkId) {
        let Some(wire) = self.links.get(&link).filter(|wire| !wire.is_lost) else {
            return;
        };
        let (from, to) = (wire.from.0, wire.to.0);
        let is_connected = self.can_reach(from, to) && self.can_reach(to, from);
        let is_silent = !is_connected || self.hosts[from].is_stopped || self.hosts[to].is_stopped;
        let world_ms = self.now_ms;
        let Some(wire) = self.links.get_mut(&link) else {
            return;
        };
        let since_ms = wire
            .silent_since_ms
            .filter(|_| is_silent)
            .unwrap_or(world_ms);
        wire.silent_since_ms = is_silent.then_some(since_ms);
        if world_ms >= since_ms + wire.idle_timeout_ms {
            self.stats.idle_timeouts += 1;
            self.break_link(link);
        } else {
            self.schedule(LINK_CHECK_INTERVAL_MS, Event::LinkCheck(link));
        }
    }

    /// Breaks a link. Some frames in flight still arrive, and each end notices later.
    pub(super) fn break_link(&mut self, link: LinkId) {
        let spread = if self.faults_stopped { 200 } else { 3000 };
        let (out_after, in_after) = (self.rng.below(spread), self.rng.below(spread));
        let keep = self.rng.next();
        if let Some(wire) = self.links.get_mut(&link).filter(|wire| !wire.is_lost) {
            wire.is_lost = true;
            let kept = keep % (wire.frames.len() as u64 + 1);
            wire.frames.truncate(kept as usize);
            self.schedule(out_after, Event::OutboundLost(link));
            self.schedule(in_after, Event::InboundLost(link));
        }
    }

    pub(super) fn on_outbound_lost(&mut self, link: LinkId) -> CheckResult {
        let random = self.rng.next();
        let Some(wire) = self.links.get_mut(&link) else {
            return Ok(());
        };
        let ((host, boot), was_up) = (wire.from, wire.is_out_up);
        wire.is_out_up = false;
        if let Some((process, now_ms)) = self.process(host, boot).filter(|_| was_up) {
            process.node.on_outbound_down(link, now_ms, random);
        }
        self.remove_if_closed(link);
        self.run_actions(host)
    }

    pub(super) fn on_inbound_lost(&mut self, link: LinkId) -> CheckResult {
        let Some(wire) = self.links.get_mut(&link) else {
            return Ok(());
        };
        let ((host, boot), was_up) = (wire.to, wire.is_in_up);
        wire.is_in_up = false;
        if let Some((process, now_ms)) = self.process(host, boot).filter(|_| was_up) {
            process.node.on_inbound_down(link, now_ms);
        }
        self.remove_if_closed(link);
        self.run_actions(host)
    }

    /// Closes a link at a node's request. Sometimes the closing is also reported back to the node.
    pub(super) fn close_link(&mut self, host: usize, link: LinkId) {
        self.stats.links_closed += 1;
        self.break_link(link);
        let (reports_down, random) = (self.rng.percent(50), self.rng.next());
        let Some(wire) = self.links.get_mut(&link) else {
            return;
        };
        let is_out = wire.from.0 == host;
        let end = if is_out {
            &mut wire.is_out_up
        } else {
            &mut wire.is_in_up
        };
        *end = false;
        if let Some((process, now_ms)) = self.any_process(host).filter(|_| reports_down) {
            if is_out {
                process.node.on_outbound_down(link, now_ms, random);
            } else {
                process.node.on_inbound_down(link, now_ms);
            }
        }
    }

    /// Drops a host's end of a link without notifying its node.
    pub(super) fn drop_end(&mut self, host: usize, link: LinkId) {
        if let Some(wire) = self.links.get_mut(&link) {
            wire.is_out_up &= wire.from.0 != host;
            wire.is_in_up &= wire.to.0 != host;
        }
        self.remove_if_closed(link);
    }

    /// Removes a link that is down at both ends.
    fn remove_if_closed(&mut self, link: LinkId) {
        let is_over =
            |it: &SimLink| it.is_dial_complete && it.is_lost && !it.is_out_up && !it.is_in_up;
        if self.links.get(&link).is_some_and(is_over) {
            self.links.remove(&link);
        }
    }

    /// Returns all links that start or end at `host`.
    pub(super) fn links_of(&self, host: usize) -> Vec<LinkId> {
        let links = self
            .links
            .iter()
            .filter(|(_, it)| it.from.0 == host || it.to.0 == host);
        links.map(|(link, _)| *link).collect()
    }
}
