//! PURE: framing and credit-based flow control for a client tunnel.
//!
//! All streams of a link, including the forwards, share one QUIC window, so every stream must be
//! read immediately. Backpressure from a slow client therefore has to stop the sender: each end
//! sends only as much as it has credit for, and grants new credit as its client consumes data.
//!
//! A frame starts with a 32-bit big-endian header. A positive value is the length of the client
//! data that follows, and 0 marks the end of the stream. With the highest bit set, the value grants
//! that many bytes of credit.

use bytes::{Buf, BytesMut};

/// Maximum bytes that one end may have sent and the other not yet delivered. Both ends start with
/// this credit, so changing it changes the link protocol.
const WINDOW_BYTES: usize = 64 << 10;

/// Minimum credit per grant, to avoid a frame for every few bytes.
const MIN_CREDIT_GRANT_BYTES: usize = WINDOW_BYTES / 4;

/// Maximum payload of one frame.
pub(super) const MAX_CHUNK_BYTES: usize = 16 << 10;

/// Header bit that marks a credit grant.
const CREDIT_GRANT_FLAG: u32 = 1 << 31;

const HEADER_LEN: usize = size_of::<u32>();

/// The other end violated the tunnel protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer violated the client tunnel protocol")]
pub(super) struct FlowControlViolation;

/// Flow-control state of one end of a tunnel.
#[derive(Debug, Default)]
pub(super) struct FlowControl {
    /// Bytes that this end may still send.
    send_credit: usize,
    /// Bytes that the other end may still send.
    recv_credit: usize,
    /// Bytes written to the client that have not yet been returned to the other end as send credit.
    credit_to_return: usize,
    /// Encoded frames for the other end.
    bytes_for_peer: BytesMut,
    /// Bytes for the client; at most `WINDOW_BYTES`.
    bytes_for_client: BytesMut,
    /// A partially received header.
    partial_header: [u8; HEADER_LEN],
    /// Number of header bytes received so far.
    partial_header_len: usize,
    /// Payload bytes still expected for the current frame.
    payload_remaining: usize,
    /// Whether the local client has closed its side.
    has_local_eof: bool,
    /// Whether the other end has closed its side.
    has_remote_eof: bool,
}

impl FlowControl {
    /// Creates the state of a new tunnel, with full credit.
    pub(super) fn new() -> Self {
        Self {
            send_credit: WINDOW_BYTES,
            recv_credit: WINDOW_BYTES,
            ..Self::default()
        }
    }

    /// Returns how many bytes may be read from the client now.
    pub(super) fn client_read_capacity(&self) -> usize {
        if self.has_local_eof || !self.bytes_for_peer.is_empty() {
            return 0;
        }
        self.send_credit.min(MAX_CHUNK_BYTES)
    }

    /// Encodes bytes read from the client, at most `read_capacity`, as a frame for the other end.
    /// An empty slice means end of stream.
    pub(super) fn on_client_data(&mut self, bytes: &[u8]) {
        self.write_frame_header(bytes.len() as u32);
        self.bytes_for_peer.extend_from_slice(bytes);
        self.send_credit -= bytes.len();
        self.has_local_eof = bytes.is_empty();
    }

    /// Decodes bytes received from the other end.
    pub(super) fn on_peer_data(&mut self, mut bytes: &[u8]) -> Result<(), FlowControlViolation> {
        while !bytes.is_empty() {
            if self.payload_remaining > 0 {
                let (payload, rest) = bytes.split_at(self.payload_remaining.min(bytes.len()));
                self.bytes_for_client.extend_from_slice(payload);
                self.payload_remaining -= payload.len();
                bytes = rest;
                continue;
            }
            self.partial_header[self.partial_header_len] = bytes[0];
            self.partial_header_len += 1;
            bytes = &bytes[1..];
            if self.partial_header_len == HEADER_LEN {
                self.partial_header_len = 0;
                self.on_header(u32::from_be_bytes(self.partial_header))?;
            }
        }
        Ok(())
    }

    /// Returns the bytes to send to the other end, adding a credit grant if one is due.
    pub(super) fn bytes_for_peer(&mut self) -> &[u8] {
        // An end that has closed needs no more credit.
        if self.bytes_for_peer.is_empty()
            && self.credit_to_return >= MIN_CREDIT_GRANT_BYTES
            && !self.has_remote_eof
        {
            self.write_frame_header(CREDIT_GRANT_FLAG | self.credit_to_return as u32);
            self.recv_credit += self.credit_to_return;
            self.credit_to_return = 0;
        }
        &self.bytes_for_peer
    }

    /// Marks `count` bytes of the link output as sent.
    pub(super) fn mark_sent_to_peer(&mut self, count: usize) {
        consume_bytes(&mut self.bytes_for_peer, count);
    }

    /// Returns the bytes to write to the client.
    pub(super) fn bytes_for_client(&self) -> &[u8] {
        &self.bytes_for_client
    }

    /// Marks `count` bytes of the client output as written.
    pub(super) fn mark_written_to_client(&mut self, count: usize) {
        consume_bytes(&mut self.bytes_for_client, count);
        self.credit_to_return += count;
    }

    /// Returns whether the other end has closed and all its data was written to the client.
    pub(super) fn is_client_output_done(&self) -> bool {
        self.has_remote_eof && self.bytes_for_client.is_empty()
    }

    /// Returns whether at least one direction has closed.
    pub(super) fn is_half_closed(&self) -> bool {
        self.has_local_eof || self.has_remote_eof
    }

    /// Returns whether both directions have closed. Data may still be buffered.
    pub(super) fn is_closed(&self) -> bool {
        self.has_local_eof && self.has_remote_eof
    }

    /// Returns whether both directions have closed and all buffers are empty.
    pub(super) fn is_closed_and_drained(&self) -> bool {
        self.is_closed() && self.bytes_for_peer.is_empty() && self.bytes_for_client.is_empty()
    }

    fn write_frame_header(&mut self, header: u32) {
        self.bytes_for_peer.extend_from_slice(&header.to_be_bytes());
    }

    fn on_header(&mut self, header: u32) -> Result<(), FlowControlViolation> {
        let count = (header & !CREDIT_GRANT_FLAG) as usize;
        if header & CREDIT_GRANT_FLAG != 0 {
            self.send_credit += count;
            return if self.send_credit <= WINDOW_BYTES {
                Ok(())
            } else {
                Err(FlowControlViolation)
            };
        }
        if self.has_remote_eof {
            return Err(FlowControlViolation);
        }
        self.recv_credit = self
            .recv_credit
            .checked_sub(count)
            .ok_or(FlowControlViolation)?;
        self.payload_remaining = count;
        self.has_remote_eof = count == 0;
        Ok(())
    }
}

/// Consumes `count` bytes, and frees the buffer once it is empty: most clients are idle most of the
/// time.
fn consume_bytes(bytes: &mut BytesMut, count: usize) {
    bytes.advance(count);
    if bytes.is_empty() {
        *bytes = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    /// Moves up to `count` bytes over the link; returns how many.
    fn transfer_link_bytes(from: &mut FlowControl, to: &mut FlowControl, count: usize) -> usize {
        let bytes = from.bytes_for_peer().to_vec();
        let moved = bytes.len().min(count);
        from.mark_sent_to_peer(moved);
        to.on_peer_data(&bytes[..moved]).unwrap();
        moved
    }

    #[test]
    fn slow_client_applies_backpressure() {
        let (mut local, mut remote) = (FlowControl::new(), FlowControl::new());
        let mut sent = 0;
        while local.client_read_capacity() > 0 {
            sent += local.client_read_capacity();
            local.on_client_data(&vec![1; local.client_read_capacity()]);
            while transfer_link_bytes(&mut local, &mut remote, usize::MAX) > 0 {}
        }
        assert_eq!(
            (sent, remote.bytes_for_client().len()),
            (WINDOW_BYTES, WINDOW_BYTES)
        );
        remote.mark_written_to_client(MIN_CREDIT_GRANT_BYTES - 1);
        assert!(
            remote.bytes_for_peer().is_empty(),
            "grant is below the minimum"
        );
        remote.mark_written_to_client(1);
        transfer_link_bytes(&mut remote, &mut local, usize::MAX);
        assert_eq!(
            local.client_read_capacity(),
            MIN_CREDIT_GRANT_BYTES.min(MAX_CHUNK_BYTES)
        );
    }

    #[test]
    fn eof_follows_buffered_data() {
        let (mut local, mut remote) = (FlowControl::new(), FlowControl::new());
        local.on_client_data(b"last words");
        transfer_link_bytes(&mut local, &mut remote, usize::MAX);
        local.on_client_data(b"");
        assert_eq!(local.client_read_capacity(), 0, "nothing is read after EOF");
        transfer_link_bytes(&mut local, &mut remote, usize::MAX);
        assert!(remote.is_half_closed() && !remote.is_client_output_done());
        remote.mark_written_to_client(10);
        assert!(remote.is_client_output_done() && !remote.is_closed_and_drained());
        remote.on_client_data(b"");
        transfer_link_bytes(&mut remote, &mut local, usize::MAX);
        assert!(remote.is_closed_and_drained() && local.is_closed_and_drained());
    }

    #[test]
    fn window_violations_are_rejected() {
        let beyond = (WINDOW_BYTES as u32 + 1).to_be_bytes();
        assert_eq!(
            FlowControl::new().on_peer_data(&beyond),
            Err(FlowControlViolation)
        );
        let grant = (CREDIT_GRANT_FLAG | 1).to_be_bytes();
        assert_eq!(
            FlowControl::new().on_peer_data(&grant),
            Err(FlowControlViolation)
        );
        let after_end = [0_u32.to_be_bytes(), 1_u32.to_be_bytes()].concat();
        assert_eq!(
            FlowControl::new().on_peer_data(&after_end),
            Err(FlowControlViolation)
        );
    }

    proptest! {
        #[test]
        fn data_survives_arbitrary_chunking(
            total in 0_usize..300_000, step in 1_usize..40_000, read_size in 1_usize..40_000,
        ) {
            let bytes: Vec<u8> = (0..total).map(|at| at as u8).collect();
            let (mut local, mut remote) = (FlowControl::new(), FlowControl::new());
            let (mut rest, mut arrived) = (&bytes[..], Vec::new());
            while !remote.is_client_output_done() {
                let read_capacity = local.client_read_capacity().min(rest.len());
                if local.client_read_capacity() > 0 {
                    local.on_client_data(&rest[..read_capacity]);
                    rest = &rest[read_capacity..];
                }
                transfer_link_bytes(&mut local, &mut remote, step);
                prop_assert!(remote.bytes_for_client().len() <= WINDOW_BYTES);
                let consumed = remote.bytes_for_client().len().min(read_size);
                arrived.extend_from_slice(&remote.bytes_for_client()[..consumed]);
                remote.mark_written_to_client(consumed);
                transfer_link_bytes(&mut remote, &mut local, step);
            }
            prop_assert_eq!(arrived, bytes);
        }

        #[test]
        fn arbitrary_input_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = FlowControl::new().on_peer_data(&bytes);
        }
    }
}
