//! PURE: tracks message boundaries in a client's stream of WebSocket frames (RFC 6455, section
//! 5.2).
//!
//! Only lengths and fragmentation flags are parsed. Validation is left to tungstenite, which sees
//! the same bytes.

/// Maximum frame header: two fixed bytes, eight of length and four of mask.
const MAX_HEADER_LEN: usize = 14;

/// The position in a stream of frames. Starts between two messages.
#[derive(Debug, Default)]
pub(crate) struct MessageBoundaryTracker {
    /// A partly received frame header.
    header: [u8; MAX_HEADER_LEN],
    header_bytes_read: u8,
    /// Payload bytes still to come in the current frame.
    payload_remaining: u64,
    /// Whether the last data frame was a non-final fragment.
    is_in_fragmented_message: bool,
    /// Payload bytes received of the latest message.
    message_bytes: usize,
    /// The highest value of `message_bytes` so far.
    peak_message_bytes: usize,
}

impl MessageBoundaryTracker {
    /// Advances over bytes that were read.
    pub(crate) fn advance(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[self.step(bytes)..];
        }
    }

    /// Like `advance`, but first passes the first byte of each frame to `edit`.
    pub(crate) fn advance_and_edit(&mut self, bytes: &mut [u8], mut edit: impl FnMut(&mut u8)) {
        let mut at = 0;
        while at < bytes.len() {
            if self.header_bytes_read == 0 && self.payload_remaining == 0 {
                edit(&mut bytes[at]);
            }
            at += self.step(&bytes[at..]);
        }
    }

    /// Advances over one header byte or a run of payload, and returns the number of bytes.
    fn step(&mut self, bytes: &[u8]) -> usize {
        if self.payload_remaining > 0 {
            let skipped = self.payload_remaining.min(bytes.len() as u64);
            self.payload_remaining -= skipped;
            if self.is_data_frame() {
                self.message_bytes += skipped as usize;
                self.peak_message_bytes = self.peak_message_bytes.max(self.message_bytes);
            }
            return skipped as usize;
        }
        self.header[usize::from(self.header_bytes_read)] = bytes[0];
        self.header_bytes_read += 1;
        if usize::from(self.header_bytes_read) == self.header_len() {
            self.finish_header();
        }
        1
    }

    /// Returns whether the stream is between two messages.
    pub(crate) fn is_between_messages(&self) -> bool {
        self.header_bytes_read == 0 && self.payload_remaining == 0 && !self.is_in_fragmented_message
    }

    /// Returns the most bytes that have arrived of any one message, whatever length it declared.
    pub(crate) fn peak_message_bytes(&self) -> usize {
        self.peak_message_bytes
    }

    fn is_data_frame(&self) -> bool {
        self.header[0] & 0x0f < 0x8
    }

    fn header_len(&self) -> usize {
        if self.header_bytes_read < 2 {
            return 2;
        }
        let length = match self.header[1] & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        let mask = if self.header[1] & 0x80 != 0 { 4 } else { 0 };
        2 + length + mask
    }

    fn finish_header(&mut self) {
        let long = |len: usize| {
            let bytes = &self.header[2..2 + len];
            bytes
                .iter()
                .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        };
        self.payload_remaining = match self.header[1] & 0x7f {
            126 => long(2),
            127 => long(8),
            short => u64::from(short),
        };
        let is_final = self.header[0] & 0x80 != 0;
        // Control frames may be interleaved with the fragments of a message.
        if self.is_data_frame() {
            if !self.is_in_fragmented_message {
                self.message_bytes = 0;
            }
            self.is_in_fragmented_message = !is_final;
        }
        self.header_bytes_read = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, proptest};

    use super::*;

    fn encode_frame(first: u8, len: usize, masked: bool) -> Vec<u8> {
        let mask = if masked { 0x80 } else { 0 };
        let mut frame = vec![first];
        match len {
            0..126 => frame.push(mask | len as u8),
            126..0x1_0000 => {
                frame.push(mask | 126);
                frame.extend((len as u16).to_be_bytes());
            }
            _ => {
                frame.push(mask | 127);
                frame.extend((len as u64).to_be_bytes());
            }
        }
        frame.resize(frame.len() + len + if masked { 4 } else { 0 }, 0xff);
        frame
    }

    #[test]
    fn control_frames_do_not_end_a_fragmented_message() {
        let mut boundary = MessageBoundaryTracker::default();
        boundary.advance(&encode_frame(0x01, 3, true));
        assert!(!boundary.is_between_messages());
        boundary.advance(&encode_frame(0x8a, 0, true));
        assert!(!boundary.is_between_messages());
        boundary.advance(&encode_frame(0x00, 3, true));
        assert!(!boundary.is_between_messages());
        boundary.advance(&encode_frame(0x80, 0, true));
        assert!(boundary.is_between_messages());
    }

    proptest! {
        #[test]
        fn reports_a_boundary_exactly_between_frames(
            lens in proptest::collection::vec((0usize..70_000, any::<bool>()), 1..5),
            step in 1usize..100_000,
        ) {
            let mut ends = vec![0];
            let mut stream = Vec::new();
            for (len, masked) in lens {
                stream.extend(encode_frame(0x82, len, masked));
                ends.push(stream.len());
            }
            let mut boundary = MessageBoundaryTracker::default();
            let mut at = 0;
            for chunk in stream.chunks(step) {
                boundary.advance(chunk);
                at += chunk.len();
                prop_assert!(boundary.is_between_messages() == ends.contains(&at));
            }
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            MessageBoundaryTracker::default().advance(&bytes);
        }
    }
}
