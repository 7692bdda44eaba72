//! PURE: whether bytes begin with a plain emit. What is not plainly right is left to hyper, also to refuse: so
//! the two never disagree about where a request ends.

use std::mem::MaybeUninit;

use super::super::{
    bearer,
    emit_command::ID_HEADER,
    routes::{self, Call, Params},
};
use crate::app::keys::Scope;

/// Bytes in one, head and body.
pub(super) const MAX_REQUEST: usize = 16 << 10;

/// Headers in one.
const MAX_HEADERS: usize = 32;

/// Headers that change how a request is read, or what comes after it.
const SPECIAL: [&str; 4] = ["transfer-encoding", "content-encoding", "expect", "upgrade"];

/// What bytes begin with.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Seen<'a> {
    /// All of one.
    Emit(PlainEmit<'a>),
    /// What may become one.
    Part,
    /// Something else.
    Other,
}

/// A POST to a route of emits, in HTTP/1.1, with a key and a short body whose length it tells.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::http::private) struct PlainEmit<'a> {
    pub(super) call: Call,
    pub(super) params: Params,
    /// What the key must allow.
    pub(super) scope: Scope,
    pub(super) token: &'a str,
    /// The idempotency key, if a header has one.
    pub(super) id: Option<&'a [u8]>,
    pub(super) body: &'a [u8],
    /// Bytes of the whole request.
    pub(super) len: usize,
}

/// Looks at what was read. A body has at most `limit` bytes.
pub(super) fn look(bytes: &[u8], limit: usize) -> Seen<'_> {
    found(bytes, limit).unwrap_or(Seen::Other)
}

fn found(bytes: &[u8], limit: usize) -> Option<Seen<'_>> {
    const START: &[u8] = b"POST /";
    if !bytes.starts_with(START) {
        return START.starts_with(bytes).then_some(Seen::Part);
    }
    let mut headers = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut head = httparse::Request::new(&mut []);
    let parsed = head.parse_with_uninit_headers(bytes, &mut headers).ok()?;
    let httparse::Status::Complete(head_len) = parsed else {
        return (bytes.len() < MAX_REQUEST).then_some(Seen::Part);
    };
    let path = head.path.filter(|path| path.bytes().all(is_in_path))?;
    let (route, params) = routes::find("POST", path).ok()?;
    if head.version != Some(1) || !route.call.is_whole_emit() {
        return None;
    }
    let (mut length, mut key, mut id) = (None, None, None);
    for header in head.headers.iter() {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        let found = if is("content-length") {
            &mut length
        } else if is("authorization") {
            &mut key
        } else if is(ID_HEADER) {
            &mut id
        } else if is("connection") && !header.value.eq_ignore_ascii_case(b"keep-alive")
            || SPECIAL.into_iter().any(is)
        {
            return None;
        } else {
            continue;
        };
        if found.replace(header.value).is_some() {
            return None;
        }
    }
    let token = bearer(str::from_utf8(key.filter(|key| key.is_ascii())?).ok()?)?;
    let length = length.filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let length: usize = str::from_utf8(length).ok()?.parse().ok()?;
    let len = head_len.checked_add(length)?;
    if length > limit || len > MAX_REQUEST {
        return None;
    }
    let Some(body) = bytes.get(head_len..len) else {
        return Some(Seen::Part);
    };
    Some(Seen::Emit(PlainEmit {
        call: route.call,
        params,
        scope: route.scope?,
        token,
        id,
        body,
        len,
    }))
}

/// What RFC 3986, 3.3, allows in a path.
fn is_in_path(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:@".contains(&byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, proptest};
    use tidings_bounds::{spoilt, within_and};

    use super::*;

    const QUOTE: &str = "POST /api/v1/quotes/EUR%2FUSD HTTP/1.1\r\nHost: a\r\nConnection: Keep-Alive\r\n\
        AUTHORIZATION: bearer tk_a\r\nIdempotency-Key: k\r\nX-A: 1\r\ncontent-length: 2\r\n\r\n{}";

    #[test]
    fn an_emit_is_taken_apart_and_ends_where_it_says() {
        let expected = PlainEmit {
            call: Call::Quote,
            params: vec!["EUR/USD".to_owned()],
            scope: Scope::Emit,
            token: "tk_a",
            id: Some(b"k"),
            body: b"{}",
            len: QUOTE.len(),
        };
        assert_eq!(look(QUOTE.repeat(2).as_bytes(), 2), Seen::Emit(expected));
        for len in 0..QUOTE.len() {
            assert_eq!(look(&QUOTE.as_bytes()[..len], 2), Seen::Part, "{len}");
        }
    }

    #[test]
    fn all_else_is_left_to_hyper() {
        let long = format!("X-A: {}", "x".repeat(MAX_REQUEST));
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
            let other = QUOTE.replace(this, that);
            assert_eq!(look(other.as_bytes(), 100), Seen::Other, "{other}");
        }
        let endless = QUOTE.replace("X-A: 1", &long);
        assert_eq!(look(&endless.as_bytes()[..MAX_REQUEST], 100), Seen::Other);
    }

    proptest! {
        #[test]
        fn whatever_comes_takes_little_memory_and_ends_within_it(bytes in spoilt(Just(QUOTE.into()))) {
            // The routes are read when the first is asked for.
            let _ = routes::find("POST", "/");
            let is_within = within_and(1 << 10, 100, &bytes, || match look(&bytes, 100) {
                Seen::Emit(emit) => bytes[..emit.len].ends_with(emit.body),
                Seen::Part | Seen::Other => true,
            });
            assert!(is_within);
        }
    }
}
