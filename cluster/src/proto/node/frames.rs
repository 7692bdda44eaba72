//! Receiving and sending control frames.

use super::links::{InboundLinkState, OutboundLinkState};
use super::{Node, ProtocolError};
use crate::proto::interest::rounds::Release;
use crate::proto::{Action, ControlFrame, LinkId};

impl Node {
    /// Handles a control frame from an accepted inbound link.
    pub(crate) fn on_control_frame(
        &mut self,
        link: LinkId,
        recv_frame: ControlFrame,
        now_ms: u64,
    ) -> Result<(), ProtocolError> {
        self.activate_standby_link(link, now_ms);
        let known = self.inbound_links.iter_mut().find(|it| it.link_id == link);
        let InboundLinkState {
            peer_hello,
            peer_rooms,
            ..
        } = known.ok_or(ProtocolError::UnknownLink)?;
        match recv_frame {
            ControlFrame::RoomSnapshot {
                last_change_seq,
                total_room_count,
                is_first_part,
                is_last_part,
                rooms,
            } => peer_rooms.on_snapshot_part(
                last_change_seq,
                total_room_count,
                is_first_part,
                is_last_part,
                &rooms,
                now_ms,
            ),
            ControlFrame::RoomDelta { base_seq, changes } => {
                peer_rooms.on_delta(base_seq, &changes, now_ms)
            }
            ControlFrame::RoomChangeAck {
                receiver_generation,
                seq: acked_seq,
            } => {
                let last_local_seq = self.room_interest.summary().last_change_seq;
                // Ignore acknowledgements meant for an earlier generation of this node.
                if receiver_generation == self.settings.generation {
                    if acked_seq > last_local_seq {
                        return Err(ProtocolError::InvalidAck {
                            acked_seq,
                            last_local_seq,
                        });
                    }
                    if let Some(outbound) = find_outbound_link(&mut self.outbound_links, peer_hello)
                    {
                        outbound.acked_room_change_seq =
                            outbound.acked_room_change_seq.max(Some(acked_seq));
                    }
                }
            }
            ControlFrame::ResyncRequest => {
                if let Some(outbound) = find_outbound_link(&mut self.outbound_links, peer_hello) {
                    outbound.room_interest_feed.restart();
                }
            }
            ControlFrame::CounterReport { entries } => {
                let name = peer_hello.node_name.clone();
                self.counters.on_count_report(&name, entries, now_ms);
            }
            ControlFrame::RemoteCounts { entries } => {
                for (counter_key, amounts_with_ttl) in entries {
                    if self
                        .counters
                        .accepts_remote_counts_from(&peer_hello.node_name, &counter_key)
                    {
                        self.actions.push(Action::RemoteCountsChanged {
                            counter_key,
                            amounts_with_ttl,
                        });
                    }
                }
            }
        }
        self.recompute_interest_state(now_ms);
        Ok(())
    }

    /// Returns the next control frame for an outbound link; to be called when the link is writable.
    /// After `None`, `Action::WakeLinkWriter` signals the next frame.
    pub(crate) fn next_control_frame(&mut self, link: LinkId, now_ms: u64) -> Option<ControlFrame> {
        let at = self
            .outbound_links
            .iter()
            .position(|it| it.link_id == link)?;
        let outbound = &mut self.outbound_links[at];
        if let Some(inbound) = find_inbound_link(&mut self.inbound_links, outbound) {
            if inbound.peer_rooms.is_resync_due(now_ms) {
                inbound.peer_rooms.on_resync_requested(now_ms);
                return Some(ControlFrame::ResyncRequest);
            }
            let ack = inbound
                .ack_to_send(self.lifecycle)
                .filter(|ack| outbound.last_sent_ack != Some(*ack));
            if let Some((_, seq)) = ack {
                outbound.last_sent_ack = ack;
                let receiver_generation = inbound.peer_hello.generation;
                return Some(ControlFrame::RoomChangeAck {
                    receiver_generation,
                    seq,
                });
            }
        }
        outbound.is_counter_frame_next = !outbound.is_counter_frame_next;
        let name = outbound.peer_hello.node_name.clone();
        let feed = &mut outbound.room_interest_feed;
        let has_rooms = feed.has_pending_frame(self.announcement_rounds.released_seq());
        let mut rooms = || has_rooms.then(|| feed.next_frame(&mut self.room_interest))?;
        let mut counts = || self.counters.next_frame(&name, now_ms);
        let frame = match outbound.is_counter_frame_next {
            true => counts().or_else(rooms),
            false => rooms().or_else(counts),
        };
        outbound.is_writer_awake = frame.is_some();
        frame
    }

    /// Starts the next round of announcements if it is due. Returns whether there is more to send.
    pub(super) fn release_room_changes(&mut self, now_ms: u64) -> bool {
        let (last_seq, acked_seq) = (self.last_room_change_seq(), self.acked_join_seq());
        let peer_count = self.peer_mask.count_ones();
        let release = self
            .announcement_rounds
            .release(last_seq, acked_seq, peer_count, now_ms);
        if let Release::RetryAt(time_ms) = release {
            self.actions.push(Action::TickAt(time_ms));
        }
        release == Release::Released
    }

    /// Wakes the writers that have frames pending.
    pub(super) fn wake_link_writers(&mut self, now_ms: u64) {
        for outbound in self
            .outbound_links
            .iter_mut()
            .filter(|it| !it.is_writer_awake)
        {
            let reply =
                find_inbound_link(&mut self.inbound_links, outbound).is_some_and(|inbound| {
                    let ack = inbound.ack_to_send(self.lifecycle);
                    inbound.peer_rooms.is_resync_due(now_ms)
                        || (ack.is_some() && ack != outbound.last_sent_ack)
                });
            let is_pending = reply
                || outbound
                    .room_interest_feed
                    .has_pending_frame(self.announcement_rounds.released_seq())
                || self
                    .counters
                    .has_pending_frame(&outbound.peer_hello.node_name);
            if is_pending {
                outbound.is_writer_awake = true;
                self.actions.push(Action::WakeLinkWriter(outbound.link_id));
            }
        }
    }
}

/// Finds the outbound link to the node that sent `hello`.
fn find_outbound_link<'a>(
    outbound: &'a mut [OutboundLinkState],
    hello: &crate::proto::Hello,
) -> Option<&'a mut OutboundLinkState> {
    let mut links = outbound.iter_mut();
    links.find(|it| {
        it.peer_hello.generation == hello.generation && it.peer_hello.node_name == hello.node_name
    })
}

/// Finds the inbound link from the node that `outbound` leads to.
fn find_inbound_link<'a>(
    inbound: &'a mut [InboundLinkState],
    outbound: &OutboundLinkState,
) -> Option<&'a mut InboundLinkState> {
    let hello = &outbound.peer_hello;
    let mut links = inbound.iter_mut().filter(|it| !it.is_lost);
    links.find(|it| {
        it.peer_hello.generation == hello.generation && it.peer_hello.node_name == hello.node_name
    })
}
