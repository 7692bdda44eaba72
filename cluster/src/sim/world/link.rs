//! Simulated links: dials, frames in flight, and losses that each end detects separately.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::host::{address, second_address};
use super::{CheckResult, Event, FrameFaultMode, SimWorld};
use crate::proto::{ControlFrame, Hello, LinkId, LinkRejection, RoomInterestChange, RoomKey};

const LINK_CHECK_INTERVAL_MS: u64 = 500;
const DIAL_TIMEOUT_MS: u64 = 2000;

#[derive(Default)]
pub(super) struct SimLink {
    /// Host and boot number of the dialer.
    pub(super) dialer_host_and_boot: (usize, u64),
    /// Host and boot number of the target. The boot number is 0 until the dial arrives.
    pub(super) target_host_and_boot: (usize, u64),
    uses_second_address: bool,
    frames_in_flight: VecDeque<ControlFrame>,
    /// Arrival time of the last frame in flight.
    last_frame_arrival_at_ms: u64,
    /// Whether the dialer considers the link up.
    pub(super) is_up_at_dialer: bool,
    /// Whether the target considers the link up.
    pub(super) is_up_at_target: bool,
    /// Whether the dialer has received its dial's result, as it always does eventually.
    is_dial_complete: bool,
    /// Whether the link is broken, even if neither end has noticed.
    pub(super) is_broken: bool,
    /// Time since which the ends cannot reach each other.
    unreachable_since_ms: Option<u64>,
    idle_timeout_ms: u64,
}

/// Result of a dial.
#[derive(Clone, Debug)]
pub(super) enum DialResult {
    Connected(Hello),
    Rejected(LinkRejection),
    Timeout,
}

impl SimWorld {
    pub(super) fn begin_dial(&mut self, host: usize, to: SocketAddr) {
        let target = (0..self.hosts.len())
            .find(|host| [address(*host), second_address(*host)].contains(&to));
        let Some((target, boot)) = target.zip(self.process_and_clock(host).map(|it| it.0.boot_id))
        else {
            return;
        };
        self.next_id += 1;
        let link = LinkId(self.next_id);
        let wire = SimLink {
            dialer_host_and_boot: (host, boot),
            target_host_and_boot: (target, 0),
            uses_second_address: to != address(target),
            idle_timeout_ms: 1000 + self.rng.next_below(5000),
            ..SimLink::default()
        };
        self.links.insert(link, wire);
        let slow = if self.rng.true_with_percent_chance(15) {
            1500
        } else {
            1
        };
        let delay = self.random_network_delay_ms() + self.rng.next_below(slow);
        if self.can_reach(host, target)
            && self.can_reach(target, host)
            && !self.hosts[target].is_paused
            && self.now_ms >= self.hosts[target].undialable_until_ms
        {
            self.schedule_event(delay, Event::DialArrived(link));
        } else {
            self.schedule_event(
                DIAL_TIMEOUT_MS,
                Event::DialCompleted(link, DialResult::Timeout),
            );
        }
    }

    pub(super) fn on_dial_arrived(&mut self, link: LinkId) -> CheckResult {
        let Some(wire) = self.links.get(&link) else {
            return Ok(());
        };
        let (from, target) = (wire.dialer_host_and_boot, wire.target_host_and_boot.0);
        let delay = self.random_network_delay_ms();
        let hello = self
            .process_with_boot_id(from.0, from.1)
            .map(|it| it.0.node.local_hello_message());
        let Some((hello, (process, now_ms))) = hello.zip(self.process_and_clock(target)) else {
            self.schedule_event(delay, Event::DialCompleted(link, DialResult::Timeout));
            return Ok(());
        };
        let boot = process.boot_id;
        let answer = match process.node.on_inbound_hello(link, hello, now_ms) {
            Ok(()) => DialResult::Connected(process.node.local_hello_message()),
            Err(refused) => DialResult::Rejected(refused),
        };
        if let (DialResult::Connected(_), Some(wire)) = (&answer, self.links.get_mut(&link)) {
            wire.target_host_and_boot.1 = boot;
            wire.is_up_at_target = true;
            self.schedule_event(LINK_CHECK_INTERVAL_MS, Event::CheckLinkIdleTimeout(link));
        }
        self.schedule_event(delay, Event::DialCompleted(link, answer));
        self.run_actions(target)
    }

    pub(super) fn on_dial_completed(&mut self, link: LinkId, answer: DialResult) -> CheckResult {
        let random = self.rng.next();
        let Some(wire) = self.links.get_mut(&link) else {
            return Ok(());
        };
        // The link may have broken before the result arrived.
        let answer = if wire.is_broken {
            DialResult::Timeout
        } else {
            answer
        };
        wire.is_dial_complete = true;
        wire.is_up_at_dialer = matches!(answer, DialResult::Connected(_));
        let (host, boot) = wire.dialer_host_and_boot;
        let to = match wire.uses_second_address {
            true => second_address(wire.target_host_and_boot.0),
            false => address(wire.target_host_and_boot.0),
        };
        let is_up = wire.is_up_at_dialer;
        if let Some((process, now_ms)) = self.process_with_boot_id(host, boot) {
            match answer {
                DialResult::Connected(hello) => {
                    process.node.on_outbound_link_up(link, to, hello, now_ms)
                }
                DialResult::Rejected(refused) => {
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
        for _ in 0..1 + self.rng.next_below(3) {
            let Some(wire) = self.links.get(&link).filter(|wire| wire.is_up_at_dialer) else {
                return Ok(());
            };
            let (host, boot) = wire.dialer_host_and_boot;
            let Some((process, now_ms)) = self.process_with_boot_id(host, boot) else {
                return Ok(());
            };
            let Some(frame) = process.node.next_control_frame(link, now_ms) else {
                return self.run_actions(host);
            };
            let read = ControlFrame::decode(frame.encode());
            if read.as_ref() != Ok(&Some(frame)) {
                return Err(format!("a frame does not round-trip: {read:?}"));
            }
            if let Ok(Some(frame)) = read {
                self.send_frame(link, frame);
            }
            self.run_actions(host)?;
        }
        let after = self.rng.next_below(20);
        self.schedule_event(after, Event::LinkWritable(link));
        Ok(())
    }

    fn send_frame(&mut self, link: LinkId, frame: ControlFrame) {
        let (delay, world_ms) = (self.random_network_delay_ms(), self.now_ms);
        if let Some(wire) = self.links.get_mut(&link).filter(|wire| !wire.is_broken) {
            wire.frames_in_flight.push_back(frame);
            wire.last_frame_arrival_at_ms = wire.last_frame_arrival_at_ms.max(world_ms + delay);
            let after = wire.last_frame_arrival_at_ms - world_ms;
            self.schedule_event(after, Event::FrameArrived(link));
        }
    }

    pub(super) fn deliver_frame(&mut self, link: LinkId) -> CheckResult {
        let Some(wire) = self.links.get(&link).filter(|wire| wire.is_up_at_target) else {
            return Ok(());
        };
        let (from, (host, boot)) = (wire.dialer_host_and_boot.0, wire.target_host_and_boot);
        if !self.can_reach(from, host) {
            // Retransmit until the link times out.
            self.schedule_event(100, Event::FrameArrived(link));
            return Ok(());
        }
        let frame = self
            .links
            .get_mut(&link)
            .and_then(|wire| wire.frames_in_flight.pop_front());
        let Some(frame) = frame.and_then(|frame| self.inject_frame_fault(frame)) else {
            return Ok(());
        };
        self.stats.count_frame(&frame);
        let Some((process, now_ms)) = self.process_with_boot_id(host, boot) else {
            return Ok(());
        };
        let read = process.node.on_control_frame(link, frame, now_ms);
        read.map_err(|why| format!("host{host} at {}: {why}", self.now_ms))?;
        self.run_actions(host)
    }

    /// Drops or corrupts a frame, depending on the world's fault mode.
    fn inject_frame_fault(&mut self, mut frame: ControlFrame) -> Option<ControlFrame> {
        if self.have_faults_stopped
            || self.frame_fault_mode == FrameFaultMode::NoFrameFaults
            || !self.rng.true_with_percent_chance(8)
        {
            return Some(frame);
        }
        let bit = 1 << self.rng.next_below(64);
        match (&mut frame, self.frame_fault_mode) {
            (
                ControlFrame::RoomSnapshot { .. }
                | ControlFrame::RoomDelta { .. }
                | ControlFrame::ResyncRequest,
                FrameFaultMode::DropFrames,
            ) => {
                self.stats.frame_faults += 1;
                return None;
            }
            (ControlFrame::RoomSnapshot { rooms, .. }, FrameFaultMode::CorruptFrames) => {
                if let Some(room) = rooms.first_mut() {
                    self.stats.frame_faults += 1;
                    room.0 ^= bit;
                }
            }
            (ControlFrame::RoomDelta { changes, .. }, FrameFaultMode::CorruptFrames) => {
                if let Some(change) = changes.first_mut() {
                    self.stats.frame_faults += 1;
                    *change = RoomInterestChange::Join(RoomKey(change.room().0 ^ bit));
                }
            }
            _ => {}
        }
        Some(frame)
    }

    /// Breaks a link whose ends have been unable to reach each other for its idle timeout.
    pub(super) fn check_idle_timeout(&mut self, link: LinkId) {
        let Some(wire) = self.links.get(&link).filter(|wire| !wire.is_broken) else {
            return;
        };
        let (from, to) = (wire.dialer_host_and_boot.0, wire.target_host_and_boot.0);
        let is_connected = self.can_reach(from, to) && self.can_reach(to, from);
        let is_silent = !is_connected || self.hosts[from].is_paused || self.hosts[to].is_paused;
        let world_ms = self.now_ms;
        let Some(wire) = self.links.get_mut(&link) else {
            return;
        };
        let since_ms = wire
            .unreachable_since_ms
            .filter(|_| is_silent)
            .unwrap_or(world_ms);
        wire.unreachable_since_ms = is_silent.then_some(since_ms);
        if world_ms >= since_ms + wire.idle_timeout_ms {
            self.stats.idle_timeouts += 1;
            self.break_link(link);
        } else {
            self.schedule_event(LINK_CHECK_INTERVAL_MS, Event::CheckLinkIdleTimeout(link));
        }
    }

    /// Breaks a link. Some frames in flight still arrive, and each end notices later.
    pub(super) fn break_link(&mut self, link: LinkId) {
        let spread = if self.have_faults_stopped { 200 } else { 3000 };
        let (out_after, in_after) = (self.rng.next_below(spread), self.rng.next_below(spread));
        let keep = self.rng.next();
        if let Some(wire) = self.links.get_mut(&link).filter(|wire| !wire.is_broken) {
            wire.is_broken = true;
            let kept = keep % (wire.frames_in_flight.len() as u64 + 1);
            wire.frames_in_flight.truncate(kept as usize);
            self.schedule_event(out_after, Event::OutboundLinkLost(link));
            self.schedule_event(in_after, Event::InboundLinkLost(link));
        }
    }

    pub(super) fn on_outbound_link_lost(&mut self, link: LinkId) -> CheckResult {
        let random = self.rng.next();
        let Some(wire) = self.links.get_mut(&link) else {
            return Ok(());
        };
        let ((host, boot), was_up) = (wire.dialer_host_and_boot, wire.is_up_at_dialer);
        wire.is_up_at_dialer = false;
        if let Some((process, now_ms)) = self.process_with_boot_id(host, boot).filter(|_| was_up) {
            process.node.on_outbound_link_down(link, now_ms, random);
        }
        self.remove_link_if_closed(link);
        self.run_actions(host)
    }

    pub(super) fn on_inbound_link_lost(&mut self, link: LinkId) -> CheckResult {
        let Some(wire) = self.links.get_mut(&link) else {
            return Ok(());
        };
        let ((host, boot), was_up) = (wire.target_host_and_boot, wire.is_up_at_target);
        wire.is_up_at_target = false;
        if let Some((process, now_ms)) = self.process_with_boot_id(host, boot).filter(|_| was_up) {
            process.node.on_inbound_link_down(link, now_ms);
        }
        self.remove_link_if_closed(link);
        self.run_actions(host)
    }

    /// Closes a link at a node's request. Sometimes the closing is also reported back to the node.
    pub(super) fn close_link(&mut self, host: usize, link: LinkId) {
        self.stats.links_closed += 1;
        self.break_link(link);
        let (reports_down, random) = (self.rng.true_with_percent_chance(50), self.rng.next());
        let Some(wire) = self.links.get_mut(&link) else {
            return;
        };
        let is_out = wire.dialer_host_and_boot.0 == host;
        let end = if is_out {
            &mut wire.is_up_at_dialer
        } else {
            &mut wire.is_up_at_target
        };
        *end = false;
        if let Some((process, now_ms)) = self.process_and_clock(host).filter(|_| reports_down) {
            if is_out {
                process.node.on_outbound_link_down(link, now_ms, random);
            } else {
                process.node.on_inbound_link_down(link, now_ms);
            }
        }
    }

    /// Drops a host's end of a link without notifying its node.
    pub(super) fn drop_link_end(&mut self, host: usize, link: LinkId) {
        if let Some(wire) = self.links.get_mut(&link) {
            wire.is_up_at_dialer &= wire.dialer_host_and_boot.0 != host;
            wire.is_up_at_target &= wire.target_host_and_boot.0 != host;
        }
        self.remove_link_if_closed(link);
    }

    /// Removes a link that is down at both ends.
    fn remove_link_if_closed(&mut self, link: LinkId) {
        let is_over = |it: &SimLink| {
            it.is_dial_complete && it.is_broken && !it.is_up_at_dialer && !it.is_up_at_target
        };
        if self.links.get(&link).is_some_and(is_over) {
            self.links.remove(&link);
        }
    }

    /// Returns all links that start or end at `host`.
    pub(super) fn links_of_host(&self, host: usize) -> Vec<LinkId> {
        let links = self.links.iter().filter(|(_, it)| {
            it.dialer_host_and_boot.0 == host || it.target_host_and_boot.0 == host
        });
        links.map(|(link, _)| *link).collect()
    }
}
