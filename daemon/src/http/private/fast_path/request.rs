//! PURE: request parser of the emit fast path.
//!
//! Anything unusual is left to hyper, even if only to be rejected, so the two parsers can never
//! disagree about where a request ends.

use std::mem::MaybeUninit;

use super::super::{
    connection::CANCEL_ON_CLOSE_HEADER,
    emit_command::IDEMPOTENCY_KEY_HEADER,
    parse_bearer_token,
    routes::{self, Operation, PathParams},
};
use crate::auth::keys::Scope;

/// Maximum size of a fast path request, including head and body.
pub(super) const MAX_REQUEST_BYTES: usize = 16 << 10;

/// Maximum number of headers in a fast path request.
const MAX_HEADERS: usize = 32;

/// Headers that change the framing of a request or what follows it.
const UNSUPPORTED_HEADERS: [&str; 4] =
    ["transfer-encoding", "content-encoding", "expect", "upgrade"];

/// Result of parsing the start of the input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParseResult<'a> {
    /// A complete simple emit.
    CompleteEmit(FastPathEmitRequest<'a>),
    /// The input may become a simple emit once more bytes arrive.
    Incomplete,
    /// The request must be handled by hyper.
    Unsupported,
}

/// An HTTP/1.1 POST to an emit route, with an API key and a small body of known length.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::http::private) struct FastPathEmitRequest<'a> {
    pub(super) operation: Operation,
    pub(super) path_params: PathParams,
    /// Scope that the API key must have.
    pub(super) required_scope: Scope,
    pub(super) bearer_token: &'a str,
    /// Value of the `Idempotency-Key` header, if present.
    pub(super) idempotency_key: Option<&'a [u8]>,
    /// Whether the request has the header `Tidings-Cancel-On-Close`.
    pub(super) cancels_on_close: bool,
    pub(super) body: &'a [u8],
    /// Total length of the request, in bytes.
    pub(super) request_len: usize,
}

/// Parses the request at the start of `bytes`. Its body may have at most `limit` bytes.
pub(super) fn parse(bytes: &[u8], limit: usize) -> ParseResult<'_> {
    try_parse_fast_path_emit(bytes, limit).unwrap_or(ParseResult::Unsupported)
}

fn try_parse_fast_path_emit(bytes: &[u8], limit: usize) -> Option<ParseResult<'_>> {
    const POST_REQUEST_PREFIX: &[u8] = b"POST /";
    if !bytes.starts_with(POST_REQUEST_PREFIX) {
        return POST_REQUEST_PREFIX
            .starts_with(bytes)
            .then_some(ParseResult::Incomplete);
    }
    let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut head = httparse::Request::new(&mut []);
    let parsed = head.parse_with_uninit_headers(bytes, &mut headers).ok()?;
    let httparse::Status::Complete(head_len) = parsed else {
        return (bytes.len() < MAX_REQUEST_BYTES).then_some(ParseResult::Incomplete);
    };
    let path = head
        .path
        .filter(|path| path.bytes().all(is_valid_url_path_byte))?;
    let (route, path_params) = routes::find_route("POST", path).ok()?;
    if head.version != Some(1) || !route.operation.is_non_streaming_emit() {
        return None;
    }
    let (mut length, mut key, mut idempotency_key) = (None, None, None);
    let mut cancels_on_close = false;
    for header in head.headers.iter() {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        let candidate = if is("content-length") {
            &mut length
        } else if is("authorization") {
            &mut key
        } else if is(IDEMPOTENCY_KEY_HEADER) {
            &mut idempotency_key
        } else if is("connection") && !header.value.eq_ignore_ascii_case(b"keep-alive")
            || UNSUPPORTED_HEADERS.into_iter().any(is)
        {
            return None;
        } else {
            cancels_on_close |= is(CANCEL_ON_CLOSE_HEADER);
            continue;
        };
        if candidate.replace(header.value).is_some() {
            return None;
        }
    }
    let bearer_token = parse_bearer_token(str::from_utf8(key.filter(|key| key.is_ascii())?).ok()?)?;
    let length = length.filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let length: usize = str::from_utf8(length).ok()?.parse().ok()?;
    let request_len = head_len.checked_add(length)?;
    if length > limit || request_len > MAX_REQUEST_BYTES {
        return None;
    }
    let Some(body) = bytes.get(head_len..request_len) else {
        return Some(ParseResult::Incomplete);
    };
    Some(ParseResult::CompleteEmit(FastPathEmitRequest {
        operation: route.operation,
        path_params,
        required_scope: route.required_scope?,
        bearer_token,
        idempotency_key,
        cancels_on_close,
        body,
        request_len,
    }))
}

/// Returns whether RFC 3986, section 3.3, allows `byte` in a path.
fn is_valid_url_path_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:@".contains(&byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, proptest};
    use tidings_test_support::{assert_memory_bound_with_base, with_random_mutations};

    use super::*;

    const SAMPLE_QUOTE_REQUEST: &str = "POST /api/v1/quotes/EUR%2FUSD HTTP/1.1\r\nHost: a\r\nConnection: Keep-Alive\r\n\
        AUTHORIZATION: bearer tk_a\r\nIdempotency-Key: k\r\nX-A: 1\r\n\
        Tidings-Cancel-On-Close: true\r\ncontent-length: 2\r\n\r\n{}";

    #[test]
    fn parses_emit_up_to_content_length() {
        let expected = FastPathEmitRequest {
            operation: Operation::Quote,
            path_params: vec!["EUR/USD".to_owned()],
            required_scope: Scope::Emit,
            bearer_token: "tk_a",
            idempotency_key: Some(b"k"),
            cancels_on_close: true,
            body: b"{}",
            request_len: SAMPLE_QUOTE_REQUEST.len(),
        };
        assert_eq!(
            parse(SAMPLE_QUOTE_REQUEST.repeat(2).as_bytes(), 2),
            ParseResult::CompleteEmit(expected)
        );
        for len in 0..SAMPLE_QUOTE_REQUEST.len() {
            assert_eq!(
                parse(&SAMPLE_QUOTE_REQUEST.as_bytes()[..len], 2),
                ParseResult::Incomplete,
                "{len}"
            );
        }
    }

    #[test]
    fn other_requests_fall_back_to_hyper() {
        let long = format!("X-A: {}", "x".repeat(MAX_REQUEST_BYTES));
        for (this, that) in [
            ("POST", "PUT"),
            ("POST", "\r\nPOST"),
            ("POST /", "POST http://a/"),
            ("HTTP/1.1", "HTTP/1.0"),
            ("USD", "USD?a=1"),
            ("USD", "USD#a"),
            ("USD", "%ff"),
            ("quotes/EUR%2FUSD", "sessions"),
            ("quotes/EUR%2FUSD", "emit/stream"),
            ("Keep-Alive", "close"),
            ("AUTHORIZATION", "Cookie"),
            ("bearer", "Basic"),
            ("tk_a", "tk_ä"),
            ("content-length", "X-B"),
            ("length: 2", "length: +2"),
            ("length: 2", "length: 2, 2"),
            ("length: 2", "length: "),
            ("length: 2", "length: 101"),
            ("length: 2", "length: 18446744073709551615"),
            ("X-A: 1", "Content-Length: 2"),
            ("X-A: 1", "Authorization: Bearer tk_b"),
            ("X-A: 1", "Idempotency-Key: l"),
            ("X-A: 1", "Transfer-Encoding: chunked"),
            ("X-A: 1", "Transfer-Encoding : chunked"),
            ("X-A: 1", "X-A: 1\r\n Transfer-Encoding: chunked"),
            ("X-A: 1", "Content-Encoding: gzip"),
            ("X-A: 1", "Expect: 100-continue"),
            ("X-A: 1", "Upgrade: h2c"),
            ("X-A: 1\r\n", &"X-A: 1\r\n".repeat(MAX_HEADERS)),
            ("X-A: 1", &long),
        ] {
            let other = SAMPLE_QUOTE_REQUEST.replace(this, that);
            assert_eq!(
                parse(other.as_bytes(), 100),
                ParseResult::Unsupported,
                "{other}"
            );
        }
        let endless = SAMPLE_QUOTE_REQUEST.replace("X-A: 1", &long);
        assert_eq!(
            parse(&endless.as_bytes()[..MAX_REQUEST_BYTES], 100),
            ParseResult::Unsupported
        );
    }

    proptest! {
        #[test]
        fn memory_and_length_are_bounded_for_any_input(bytes in with_random_mutations(Just(SAMPLE_QUOTE_REQUEST.into()))) {
            // Load the lazily initialized route table before measuring memory.
            let _ = routes::find_route("POST", "/");
            let is_within = assert_memory_bound_with_base(1 << 10, 100, &bytes, || match parse(&bytes, 100) {
                ParseResult::CompleteEmit(emit) => bytes[..emit.request_len].ends_with(emit.body),
                ParseResult::Incomplete | ParseResult::Unsupported => true,
            });
            assert!(is_within);
        }
    }
}
