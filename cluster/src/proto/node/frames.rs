//! Receiving and sending control frames.

use super::links::{InboundState, OutboundState};
use super::{Node, ProtocolError};
use crate::proto::{Action, ControlFrame, LinkId};

impl Node {
    /// Handles a control frame from an accepted inbound link.
    pub(crate) fn on_frame(
        &mut self,
        link: LinkId,
        recv_frame: ControlFrame,
        now_ms: u64,
    ) -> Result<(), ProtocolError> {
        let known = self.inbound.iter_mut().find(|it| it.link == link);
        let InboundState { hello, view, .. } = known.ok_or(ProtocolError::UnknownLink)?;
        match recv_frame {
            ControlFrame::Snapshot {
                seq,
                total,
                first,
                last,
                rooms,
            } => view.on_snapshot(seq, total, first, last, &rooms, now_ms),
            ControlFrame::Delta { from, changes } => view.on_delta(from, &changes, now_ms),
            ControlFrame::Ack { generation, seq } => {
                let last = self.interest.summary().seq;
                // Ignore acknowledgements meant for an earlier generation of this node.
                if generation == self.settings.generation {
                    if seq > last {
                        return Err(ProtocolError::InvalidAck { seq, last });
                    }
                    if let Some(outbound) = find_outbound(&mut self.outbound, hello) {
                        outbound.acked = outbound.acked.max(Some(seq));
                    }
                }
            }
            ControlFrame::Resync => {
                if let Some(outbound) = find_outbound(&mut self.outbound, hello) {
                    outbound.feed.restart();
                }
            }
            ControlFrame::CounterReport { entries } => {
                let name = hello.name.clone();
                self.counters.on_report(&name, entries, now_ms);
            }
            ControlFrame::CounterAnswer { entries } => {
                for (key, parts) in entries {
                    if self.counters.accepts_answer_from(&hello.name, &key) {
                        self.actions.push(Action::RemoteCounts { key, parts });
                    }
                }
            }
        }
        self.reconcile(now_ms);
        Ok(())
    }

    /// Returns the next frame for an outbound link; to be called when the link is writable. After
    /// `None`, `Action::WakeWriter` signals the next frame.
    pub(crate) fn next_frame(&mut self, link: LinkId, now_ms: u64) -> Option<ControlFrame> {
        let at = self.outbound.iter().position(|it| it.link == link)?;
        let outbound = &mut self.outbound[at];
        if let Some(inbound) = find_inbound(&mut self.inbound, outbound) {
            if inbound.view.is_resync_due(now_ms) {
                inbound.view.on_resync_sent(now_ms);
                return Some(ControlFrame::Resync);
            }
            let ack = inbound.ack().filter(|ack| outbound.ack_sent != Some(*ack));
            if let Some((_, seq)) = ack {
                outbound.ack_sent = ack;
                let generation = inbound.hello.generation;
                return Some(ControlFrame::Ack { generation, seq });
            }
        }
        outbound.counts_next = !outbound.counts_next;
        let name = outbound.hello.name.clone();
        let frame = if outbound.counts_next {
            let counts = self.counters.next_frame(&name, now_ms);
            counts.or_else(|| outbound.feed.next_frame(&mut self.interest))
        } else {
            let rooms = outbound.feed.next_frame(&mut self.interest);
            rooms.or_else(|| self.counters.next_frame(&name, now_ms))
        };
        outbound.is_awake = frame.is_some();
        frame
    }

    /// Wakes all writers after a change to this node's rooms. This runs on every join, so it skips
    /// `reconcile`.
    pub(super) fn wake_for_interest(&mut self) {
        for outbound in self.outbound.iter_mut().filter(|it| !it.is_awake) {
            outbound.is_awake = true;
            self.actions.push(Action::WakeWriter(outbound.link));
        }
    }

    /// Wakes the writers that have frames pending.
    pub(super) fn wake_writers(&mut self, now_ms: u64) {
        for outbound in self.outbound.iter_mut().filter(|it| !it.is_awake) {
            let reply = find_inbound(&mut self.inbound, outbound).is_some_and(|inbound| {
                let ack = inbound.ack();
                inbound.view.is_resync_due(now_ms) || (ack.is_some() && ack != outbound.ack_sent)
            });
            let is_pending = reply
                || outbound.feed.has_pending(&self.interest)
                || self.counters.has_pending(&outbound.hello.name);
            if is_pending {
                outbound.is_awake = true;
                self.actions.push(Action::WakeWriter(outbound.link));
            }
        }
    }
}

/// Finds the outbound link to the node that sent `hello`.
fn find_outbound<'a>(
    outbound: &'a mut [OutboundState],
    hello: &crate::proto::Hello,
) -> Option<&'a mut OutboundState> {
    let mut links = outbound.iter_mut();
    links.find(|it| it.hello.name == hello.name && it.hello.generation == hello.generation)
}

/// Finds the inbound link from the node that `outbound` leads to.
fn find_inbound<'a>(
    inbound: &'a mut [InboundState],
    outbound: &OutboundState,
) -> Option<&'a mut InboundState> {
    let hello = &outbound.hello;
    let mut links = inbound.iter_mut().filter(|it| !it.is_lost);
    links.find(|it| it.hello.name == hello.name && it.hello.generation == hello.generation)
}
