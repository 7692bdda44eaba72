//! Encodes the body of a poll response with `gzip` (RFC 1952) or `deflate` (RFC 1950).
//!
//! A body is compressed in independent slices. A large one can therefore yield to the shard's other
//! tasks between two slices without holding a compressor.

use std::{cell::RefCell, rc::Rc, sync::LazyLock};

use bytes::Bytes;
use flate2::Crc;
use tidings_common::memory::MemoryUse;
use tidings_protocol::poll_body::PollBody;
use tokio::{sync::Semaphore, task::yield_now};

use super::{
    deflate::{FINAL_BLOCK, append_compressed, append_stored},
    has_recovery_id,
};
use crate::byte_permits::BytePermits;

/// Maximum number of bytes compressed without yielding: less than a millisecond of work.
const MAX_SLICE_BYTES: usize = 64 << 10;

/// Separator of the packets in a body.
const PACKET_SEPARATOR: u8 = 0x1e;

/// A gzip header without a name or a time, from an unknown operating system.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// A zlib header for a window of 32 KiB.
const ZLIB_HEADER: [u8; 2] = [0x78, 0x9c];

/// Limits the large compressed bodies that are being downloaded, which clients cannot share.
static LARGE_BODY_PERMITS: LazyLock<BytePermits> = LazyLock::new(|| BytePermits::new(16 << 20));

thread_local! {
    /// The last small body, with its coding and result. After a broadcast, many polls get the same.
    static LAST_SMALL_BODY: RefCell<Option<(Bytes, ContentCoding, Bytes)>> =
        const { RefCell::new(None) };

    /// Admits one large body at a time, so that other tasks wait for one slice, not one per poll.
    static LARGE_BODY_TURN: Rc<Semaphore> = Rc::new(Semaphore::new(1));
}

/// An HTTP content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentCoding {
    /// The gzip format.
    Gzip,
    /// The zlib format, which HTTP calls `deflate`.
    Deflate,
}

impl ContentCoding {
    /// Returns the name in `Accept-Encoding` and `Content-Encoding`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Deflate => "deflate",
        }
    }
}

/// Compresses the body of a poll response. Gives a large body back as it is while too many others
/// are being downloaded.
#[expect(
    clippy::result_large_err,
    reason = "a box would cost an allocation under load"
)]
pub async fn compress_poll_body(body: PollBody, coding: ContentCoding) -> Result<Bytes, PollBody> {
    if body.remaining_bytes() <= MAX_SLICE_BYTES {
        return Ok(compress_small_body(body.into_bytes(), coding));
    }
    let turn = LARGE_BODY_TURN.with(Rc::clone);
    let _turn = turn.acquire().await;
    let Some(permit) = LARGE_BODY_PERMITS.try_acquire(body.remaining_bytes()) else {
        return Err(body);
    };
    let body = body.into_bytes();
    let mut encoder = BodyEncoder::new(&body, coding);
    while encoder.encode_next_slice() {
        yield_now().await;
    }
    Ok(permit.hold_with(encoder.finish()))
}

fn compress_small_body(body: Bytes, coding: ContentCoding) -> Bytes {
    LAST_SMALL_BODY.with_borrow_mut(|last| match last {
        Some((plain, last_coding, compressed)) if *last_coding == coding && *plain == body => {
            compressed.clone()
        }
        _ => {
            let mut encoder = BodyEncoder::new(&body, coding);
            while encoder.encode_next_slice() {}
            let compressed = encoder.finish();
            *last = Some((body, coding, compressed.clone()));
            compressed
        }
    })
}

/// The checksum in the trailer of a coding.
enum Checksum {
    Crc32(Crc),
    Adler32(u32),
}

/// A partly encoded body.
struct BodyEncoder<'a> {
    body: &'a [u8],
    encoded_len: usize,
    checksum: Checksum,
    output: Vec<u8>,
}

impl<'a> BodyEncoder<'a> {
    fn new(body: &'a [u8], coding: ContentCoding) -> Self {
        let (checksum, header) = match coding {
            ContentCoding::Gzip => (Checksum::Crc32(Crc::new()), &GZIP_HEADER[..]),
            ContentCoding::Deflate => (Checksum::Adler32(1), &ZLIB_HEADER[..]),
        };
        Self {
            body,
            encoded_len: 0,
            checksum,
            output: header.to_vec(),
        }
    }

    /// Encodes a reply with a recovery id as it is, or compresses a slice that contains none. Returns
    /// whether more input remains.
    fn encode_next_slice(&mut self) -> bool {
        let (body, start) = (self.body, self.encoded_len);
        let max_end = body.len().min(start + MAX_SLICE_BYTES);
        let starts_reply = |at: usize| {
            (at == 0 || body[at - 1] == PACKET_SEPARATOR) && has_recovery_id(&body[at..])
        };
        let is_reply = starts_reply(start);
        let end = match is_reply {
            true => (start..max_end).find(|at| body[*at] == PACKET_SEPARATOR),
            false => (start..max_end).find(|at| starts_reply(*at)),
        };
        self.encoded_len = end.unwrap_or(max_end);
        let slice = &body[start..self.encoded_len];
        match is_reply {
            true => append_stored(slice, &mut self.output),
            false => append_compressed(slice, &mut self.output),
        }
        match &mut self.checksum {
            Checksum::Crc32(crc) => crc.update(slice),
            Checksum::Adler32(sum) => *sum = update_adler32(*sum, slice),
        }
        self.encoded_len < body.len()
    }

    fn finish(mut self) -> Bytes {
        self.output.extend(FINAL_BLOCK);
        match self.checksum {
            Checksum::Crc32(crc) => {
                self.output.extend(crc.sum().to_le_bytes());
                self.output.extend(crc.amount().to_le_bytes());
            }
            Checksum::Adler32(sum) => self.output.extend(sum.to_be_bytes()),
        }
        self.output.shrink_to_fit();
        MemoryUse::ClientQueues.charge_buffer(self.output)
    }
}

/// Continues an Adler-32 checksum (RFC 1950, section 8.2). The sums over one slice fit in 64 bits.
fn update_adler32(sum: u32, slice: &[u8]) -> u32 {
    const MODULUS: u64 = 65_521;
    let (mut low, mut high) = (u64::from(sum & 0xffff), u64::from(sum >> 16));
    for byte in slice {
        low += u64::from(*byte);
        high += low;
    }
    (((high % MODULUS) << 16) | (low % MODULUS)) as u32
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read,
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use flate2::read::{GzDecoder, ZlibDecoder};
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    /// Returns the compressed body, and how often the future yielded.
    fn compress(body: &str, coding: ContentCoding) -> (Bytes, usize) {
        let mut future = pin!(async {
            compress_poll_body(PollBody::from_encoded(body.to_owned().into()), coding)
                .await
                .unwrap()
        });
        let mut yields = 0;
        loop {
            match future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(compressed) => return (compressed, yields),
                Poll::Pending => yields += 1,
            }
        }
    }

    fn decompress(compressed: &[u8], coding: ContentCoding) -> String {
        let mut text = String::new();
        match coding {
            ContentCoding::Gzip => GzDecoder::new(compressed).read_to_string(&mut text),
            ContentCoding::Deflate => ZlibDecoder::new(compressed).read_to_string(&mut text),
        }
        .unwrap();
        text
    }

    #[test]
    fn large_body_yields_between_slices() {
        let body = "42é".repeat(MAX_SLICE_BYTES);
        for coding in [ContentCoding::Gzip, ContentCoding::Deflate] {
            let (compressed, yields) = compress(&body, coding);
            assert_eq!(yields, 3);
            assert!(compressed.len() < body.len() / 50);
            assert_eq!(decompress(&compressed, coding), body);
        }
    }

    #[test]
    fn identical_bodies_are_compressed_once() {
        let body = "42[]".repeat(500);
        let (first, _) = compress(&body, ContentCoding::Gzip);
        let (second, _) = compress(&body, ContentCoding::Gzip);
        assert_eq!(first.as_ptr(), second.as_ptr());
    }

    #[test]
    fn size_does_not_reveal_whether_an_event_repeats_the_recovery_id() {
        for reply in [
            r#"40{"pid":"PID"}"#,
            r#"4312[{"ok":true,"recovered":false,"pid":"PID"}]"#,
            r#"43/a[1,0[{"ok":true,"recovered":true,"pid":"PID"}]"#,
        ] {
            let size = |pid: &str| {
                let event = r#"42["chat","\"pid\":\"abcdefghijklmnop"]"#;
                let body = [event, &reply.replace("PID", pid), event].join("\x1e");
                compress(&body, ContentCoding::Gzip).0.len()
            };
            assert_eq!(
                size("abcdefghijklmnop"),
                size("QWERTZUIOPASDFGH"),
                "{reply}"
            );
        }
    }

    proptest! {
        #[test]
        fn body_round_trips(body in "(40|42|43|/|\x1e|\x1e40|[a-zé]{1,9}){0,60}") {
            for coding in [ContentCoding::Gzip, ContentCoding::Deflate] {
                prop_assert_eq!(&decompress(&compress(&body, coding).0, coding), &body);
            }
        }
    }
}
