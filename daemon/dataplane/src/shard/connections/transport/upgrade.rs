//! The upgrade from polling to a stream, which starts as a probe beside the transport.

use tidings_protocol::{engine, frame::Frame, poll_response::PollResponse};

use super::{ClientTransport, TransportState, UpgradeProbe};
use crate::transport::{
    outbox::{DropPolicy, Outbox},
    websocket::{DetachedWebSocket, WebSocket},
};

impl ClientTransport {
    /// Attaches a stream as the probe. Returns `false` if it cannot be used.
    pub(crate) fn attach_probe(&mut self, id: u64, stream: DetachedWebSocket) -> bool {
        let (Some(polling), Ok(websocket)) =
            (self.polling_mut(), WebSocket::from_detached(id, stream))
        else {
            return false;
        };
        let outbox = Outbox::default();
        polling.probe = Some(Box::new(UpgradeProbe { websocket, outbox }));
        true
    }

    /// Sends a packet on the probe. Returns `false` if the probe is broken.
    pub(crate) fn send_on_probe(&mut self, packet: Frame) -> bool {
        // Nothing may follow a close frame.
        let Some(probe) = self.probe_mut().filter(|it| !it.websocket.is_closing()) else {
            return true;
        };
        probe.outbox.push(packet, DropPolicy::Never, 0);
        self.flush_probe()
    }

    /// Writes the probe's outbox. Returns `false` if the probe is broken.
    pub(crate) fn flush_probe(&mut self) -> bool {
        self.probe_mut()
            .is_none_or(|it| it.websocket.flush(&mut it.outbox))
    }

    /// Drops the probe, which ends its reader task.
    pub(crate) fn close_probe(&mut self) {
        if let Some(mut probe) = self.take_probe() {
            probe.websocket.wake_reader_task();
        }
    }

    /// Answers a pending poll with a no-op, so that the client can upgrade. Returns `false` if the
    /// client has aborted the poll.
    pub(crate) fn release_pending_request(&mut self) -> bool {
        let poll = self.polling_mut().and_then(|it| it.pending_poll.take());
        poll.is_none_or(|it| {
            it.send(PollResponse::with_packet(engine::noop_frame()))
                .is_ok()
        })
    }

    /// Makes the probe the transport, and puts its output ahead of that in `outbox`. Returns
    /// `false` if there is no probe.
    pub(crate) fn promote_probe(&mut self, outbox: &mut Outbox) -> bool {
        let Some(probe) = self.take_probe() else {
            return false;
        };
        let waiting = std::mem::replace(outbox, probe.outbox);
        // Nothing may follow a close frame, so in that case the packets queued for polling are
        // lost.
        if !probe.websocket.is_closing() {
            outbox.append_all(waiting);
        }
        self.0 = TransportState::Stream(Box::new(probe.websocket));
        true
    }

    fn probe_mut(&mut self) -> Option<&mut UpgradeProbe> {
        self.polling_mut()?.probe.as_deref_mut()
    }

    fn take_probe(&mut self) -> Option<Box<UpgradeProbe>> {
        self.polling_mut()?.probe.take()
    }
}
