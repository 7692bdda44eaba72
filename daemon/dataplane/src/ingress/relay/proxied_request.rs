//! PURE: wire format of a poll or POST proxied to the node that holds the connection, and of its
//! response.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidings_codec::{Decode, Encode};
use tidings_protocol::{poll_response::Rejection, request_stamp::RequestStamp};

use super::rpc::encode_json;

/// First byte of a request. RPC requests are JSON, which starts with none of these tags.
const POLL_REQUEST_TAG: u8 = 1;
const POST_REQUEST_TAG: u8 = 2;
/// Precedes a stamp, which one of the other tags follows.
const STAMP_TAG: u8 = 3;

/// First byte of a response.
const OK_RESPONSE_TAG: u8 = 0;
const REJECTED_RESPONSE_TAG: u8 = 1;

/// A client's poll or POST, proxied between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProxiedRequest {
    /// Engine.IO session id.
    pub(super) sid: String,
    /// Identifies the request, so that the holder recognizes a repeat.
    pub(super) stamp: Option<RequestStamp>,
    /// The body of a POST; `None` for a poll.
    pub(super) post_body: Option<Bytes>,
}

impl ProxiedRequest {
    /// Encodes the request. Fields are length-prefixed, so that a truncated stream cannot pass for
    /// a shorter request.
    pub(super) fn encode(&self) -> Bytes {
        let body = self.post_body.as_deref();
        let len = 1 + 4 + self.sid.len() + body.map_or(0, |body| 4 + body.len());
        let mut bytes = BytesMut::with_capacity(1 + RequestStamp::LEN + len);
        if let Some(stamp) = self.stamp {
            bytes.put_u8(STAMP_TAG);
            bytes.put_slice(&stamp.0);
        }
        bytes.put_u8(if body.is_some() {
            POST_REQUEST_TAG
        } else {
            POLL_REQUEST_TAG
        });
        for part in [Some(self.sid.as_bytes()), body].into_iter().flatten() {
            bytes.put_length_prefixed::<u32>(part);
        }
        bytes.freeze()
    }

    /// Returns whether `bytes` start with a request tag, without validating the rest.
    pub(super) fn has_request_tag(bytes: &[u8]) -> bool {
        matches!(
            bytes.first(),
            Some(&(POLL_REQUEST_TAG | POST_REQUEST_TAG | STAMP_TAG))
        )
    }

    /// Decodes a request. Returns `None` unless `bytes` are exactly one.
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.clone();
        let mut stamp = None;
        if let [STAMP_TAG, tail @ ..] = &bytes[..] {
            stamp = Some(RequestStamp(*tail.first_chunk()?));
            rest.advance(1 + RequestStamp::LEN);
        }
        let kind = rest.try_get_u8().ok()?;
        let sid = rest.take_string::<u32>()?;
        let post_body = match kind {
            POLL_REQUEST_TAG => None,
            POST_REQUEST_TAG => Some(rest.take_length_prefixed::<u32>()?),
            _ => return None,
        };
        rest.is_empty().then_some(Self {
            sid,
            stamp,
            post_body,
        })
    }
}

/// Encodes a rejection, or the body of a response, which is empty for a POST.
pub(super) fn encode_response(response: Result<Bytes, Rejection>) -> Bytes {
    let (kind, rest) = match response {
        Ok(body) => (OK_RESPONSE_TAG, body),
        Err(rejection) => (REJECTED_RESPONSE_TAG, encode_json(&rejection)),
    };
    [&[kind], &rest[..]].concat().into()
}

/// Decodes the output of `encode_response`.
pub(super) fn decode_response(bytes: &Bytes) -> Option<Result<Bytes, Rejection>> {
    match *bytes.first()? {
        OK_RESPONSE_TAG => Some(Ok(bytes.slice(1..))),
        REJECTED_RESPONSE_TAG => serde_json::from_slice(&bytes[1..]).ok().map(Err),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::{Strategy, any, prop_assert_eq, proptest};
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    #[test]
    fn response_round_trips() {
        for response in [
            Ok(Bytes::new()),
            Ok(Bytes::from_static(b"4hello")),
            Err(Rejection::UnknownSid),
            Err(Rejection::RateLimited(Duration::from_millis(1500))),
        ] {
            let encoded = encode_response(response.clone());
            assert_eq!(decode_response(&encoded), Some(response));
        }
        assert_eq!(decode_response(&Bytes::new()), None);
    }

    proptest! {
        #[test]
        fn request_round_trips_and_truncation_is_detected(
            sid in ".{0,40}",
            body in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..100)),
            stamp in proptest::option::of(any::<[u8; RequestStamp::LEN]>().prop_map(RequestStamp)),
            cut in 0_usize..200,
        ) {
            let request = ProxiedRequest { sid, stamp, post_body: body.map(Bytes::from) };
            let encoded = request.encode();
            assert!(ProxiedRequest::has_request_tag(&encoded));
            prop_assert_eq!(ProxiedRequest::decode(&encoded), Some(request));
            if cut < encoded.len() {
                prop_assert_eq!(ProxiedRequest::decode(&encoded.slice(..cut)), None);
            }
        }

        #[test]
        fn decode_memory_is_bounded(
            bytes in with_random_mutations(("[a-z]{0,9}", proptest::option::of("[a-z]{0,9}")).prop_map(
                |(sid, body)| ProxiedRequest { sid, stamp: None, post_body: body.map(Bytes::from) }.encode().into())),
            json in tidings_test_support::json_text_strategy(&["RateLimited", "secs", "nanos"]),
        ) {
            let response = Bytes::from([&[REJECTED_RESPONSE_TAG], json.as_bytes()].concat());
            assert_memory_bound(10, &bytes, || ProxiedRequest::decode(&Bytes::copy_from_slice(&bytes)).is_some());
            assert_memory_bound(10, &response, || decode_response(&response).is_some());
        }

        #[test]
        fn never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let bytes = Bytes::from(bytes);
            let _ = (ProxiedRequest::decode(&bytes), decode_response(&bytes));
        }
    }

    #[test]
    fn wire_format_is_unchanged() {
        let request = |post_body| ProxiedRequest {
            sid: "s".into(),
            stamp: None,
            post_body,
        };
        assert_eq!(&request(None).encode()[..], b"\x01\0\0\0\x01s");
        let post = request(Some("xy".into()));
        assert_eq!(&post.encode()[..], b"\x02\0\0\0\x01s\0\0\0\x02xy");
        let stamped = ProxiedRequest {
            stamp: RequestStamp::parse("PkX3a-b", 0),
            ..request(None)
        };
        assert_eq!(&stamped.encode()[..], b"\x03PkX3a-b\0\0\0\x01\0\0\0\x01s");
    }
}
