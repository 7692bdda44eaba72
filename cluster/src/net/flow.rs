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
const MIN_GRANT_BYTES: usize = WINDOW_BYTES / 4;

/// Maximum payload of one frame.
pub(super) const MAX_CHUNK_BYTES: usize = 16 << 10;

/// Header bit that marks a credit grant.
const GRANT_FLAG: u32 = 1 << 31;

const HEADER_LEN: usize = size_of::<u32>();

/// The other end violated the tunnel protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer violated the client tunnel protocol")]
pub(super) struct FlowError;

/// Flow-control state of one end of a tunnel.
#[derive(Debug, Default)]
pub(super) struct FlowControl {
    /// Bytes that this end may still send.
    send_credit: usize,
    /// Bytes that the other end may still send.
    recv_credit: usize,
    /// Bytes that the client consumed and that have not been granted back yet.
    consumed: usize,
    /// Encoded frames for the other end.
    link_output: BytesMut,
    /// Bytes for the client; at most `WINDOW_BYTES`.
    client_output: BytesMut,
    /// A partially received header.
    header: [u8; HEADER_LEN],
    /// Number of header bytes received so far.
    header_len: usize,
    /// Payload bytes still expected for the current frame.
    payload_remaining: usize,
    /// Whether the local client has closed its side.
    local_eof: bool,
    /// Whether the other end has closed its side.
    remote_eof: bool,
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
    pub(super) fn read_capacity(&self) -> usize {
        if self.local_eof || !self.link_output.is_empty() {
            return 0;
        }
        self.send_credit.min(MAX_CHUNK_BYTES)
    }

    /// Frames bytes read from the client, at most `read_capacity`. An empty slice means end of
    /// stream.
    pub(super) fn on_client_data(&mut self, bytes: &[u8]) {
        self.put_header(bytes.len() as u32);
        self.link_output.extend_from_slice(bytes);
        self.send_credit -= bytes.len();
        self.local_eof = bytes.is_empty();
    }

    /// Decodes bytes received from the other end.
    pub(super) fn on_link_data(&mut self, mut bytes: &[u8]) -> Result<(), FlowError> {
        while !bytes.is_empty() {
            if self.payload_remaining > 0 {
                let (payload, rest) = bytes.split_at(self.payload_remaining.min(bytes.len()));
                self.client_output.extend_from_slice(payload);
                self.payload_remaining -= payload.len();
                bytes = rest;
                continue;
            }
            self.header[self.header_len] = bytes[0];
            self.header_len += 1;
            bytes = &bytes[1..];
            if self.header_len == HEADER_LEN {
                self.header_len = 0;
                self.on_header(u32::from_be_bytes(self.header))?;
            }
        }
        Ok(())
    }

    /// Returns the bytes to send to the other end, adding a credit grant if one is due.
    pub(super) fn link_output(&mut self) -> &[u8] {
        // An end that has closed needs no more credit.
        if self.link_output.is_empty() && self.consumed >= MIN_GRANT_BYTES && !self.remote_eof {
            self.put_header(GRANT_FLAG | self.consumed as u32);
            self.recv_credit += self.consumed;
            self.consumed = 0;
        }
        &self.link_output
    }

    /// Marks `count` bytes of the link output as sent.
    pub(super) fn advance_link_output(&mut self, count: usize) {
        advance(&mut self.link_output, count);
    }

    /// Returns the bytes to write to the client.
    pub(super) fn client_output(&self) -> &[u8] {
        &self.client_output
    }

    /// Marks `count` bytes of the client output as written.
    pub(super) fn advance_client_output(&mut self, count: usize) {
        advance(&mut self.client_output, count);
        self.consumed += count;
    }

    /// Returns whether the other end has closed and all its data was written to the client.
    pub(super) fn is_client_output_done(&self) -> bool {
        self.remote_eof && self.client_output.is_empty()
    }

    /// Returns whether at least one direction has closed.
    pub(super) fn is_half_closed(&self) -> bool {
        self.local_eof || self.remote_eof
    }

    /// Returns whether both directions have closed. Data may still be buffered.
    pub(super) fn is_closed(&self) -> bool {
        self.local_eof && self.remote_eof
    }

    /// Returns whether both directions have closed and all buffers are empty.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed() && self.link_output.is_empty() && self.client_output.is_empty()
    }

    fn put_header(&mut self, header: u32) {
        self.link_output.extend_from_slice(&header.to_be_bytes());
    }

    fn on_header(&mut self, header: u32) -> Result<(), FlowError> {
        let count = (header & !GRANT_FLAG) as usize;
        if header & GRANT_FLAG != 0 {
            self.send_credit += count;
            return if self.send_credit <= WINDOW_BYTES {
                Ok(())
            } else {
                Err(FlowError)
            };
        }
        if self.remote_eof {
            return Err(FlowError);
        }
        self.recv_credit = self.recv_credit.checked_sub(count).ok_or(FlowError)?;
        self.payload_remaining = count;
        self.remote_eof = count == 0;
        Ok(())
    }
}

/// Consumes `count` bytes, and frees the buffer once it is empty: most clients are idle most of the
/// time.
fn advance(bytes: &mut BytesMut, count: usize) {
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
    fn transfer(from: &mut FlowControl, to: &mut FlowControl, count: usize) -> usize {
        let bytes = from.link_output().to_vec();
        let moved = bytes.len().min(count);
        from.advance_link_output(moved);
        to.on_link_data(&bytes[..moved]).unwrap();
        moved
    }

    #[test]
    fn slow_client_applies_backpressure() {
        let (mut local, mut remote) = (FlowControl::new(), FlowControl::new());
        let mut sent = 0;
        while local.read_capacity() > 0 {
            sent += local.read_capacity();
            local.on_client_data(&vec![1; local.read_capacity()]);
            while transfer(&mut local, &mut remote, usize::MAX) > 0 {}
        }
        assert_eq!(
            (sent, remote.client_output().len()),
            (WINDOW_BYTES, WINDOW_BYTES)
        );
        remote.advance_client_output(MIN_GRANT_BYTES - 1);
        assert!(
            remote.link_output().is_empty(),
            "grant is below the minimum"
        );
        remote.advance_client_output(1);
        transfer(&mut remote, &mut local, usize::MAX);
        assert_eq!(local.read_capacity(), MIN_GRANT_BYTES.min(MAX_CHUNK_BYTES));
    }

    #[test]
    fn eof_follows_buffered_data() {
        let (mut local, mut remote) = (FlowControl::new(), FlowControl::new());
        local.on_client_data(b"last words");
        transfer(&mut local, &mut remote, usize::MAX);
        local.on_client_data(b"");
        assert_eq!(local.read_capacity(), 0, "nothing is read after EOF");
        transfer(&mut local, &mut remote, usize::MAX);
        assert!(remote.is_half_closed() && !remote.is_client_output_done());
        remote.advance_client_output(10);
        assert!(remote.is_client_output_done() && !remote.is_finished());
        remote.on_client_data(b"");
        transfer(&mut remote, &mut local, usize::MAX);
        assert!(remote.is_finished() && local.is_finished());
    }

    #[test]
    fn window_violations_are_rejected() {
        let beyond = (WINDOW_BYTES as u32 + 1).to_be_bytes();
        assert_eq!(FlowControl::new().on_link_data(&beyond), Err(FlowError));
        let grant = (GRANT_FLAG | 1).to_be_bytes();
        assert_eq!(FlowControl::new().on_link_data(&grant), Err(FlowError));
        let after_end = [0_u32.to_be_bytes(), 1_u32.to_be_bytes()].concat();
        assert_eq!(FlowControl::new().on_link_data(&after_end), Err(FlowError));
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
                let read_capacity = local.read_capacity().min(rest.len());
                if local.read_capacity() > 0 {
                    local.on_client_data(&rest[..read_capacity]);
                    rest = &rest[read_capacity..];
                }
                transfer(&mut local, &mut remote, step);
                prop_assert!(remote.client_output().len() <= WINDOW_BYTES);
                let consumed = remote.client_output().len().min(read_size);
                arrived.extend_from_slice(&remote.client_output()[..consumed]);
                remote.advance_client_output(consumed);
                transfer(&mut remote, &mut local, step);
            }
            prop_assert_eq!(arrived, bytes);
        }

        #[test]
        fn arbitrary_input_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = FlowControl::new().on_link_data(&bytes);
        }
    }
}
