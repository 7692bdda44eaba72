//! PURE: the id of a stream's events, with which its client resumes.
//!
//! ```text
//! id = scope "." ( "end" / ".logout" / [ pid [ "~" gains ] ] "." [ offset ] )
//! ```
//!
//! The scope is a hash of what the stream has asked for, so that an id fits no other stream.
//! `gains` counts the rooms that the stream has joined when it resumed. If the socket has more, the
//! response that reported them was lost.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};

/// Maximum length of an id. Enough for an offset with a position in every slot.
pub const MAX_ID_BYTES: usize = 10 << 10;

const SCOPE_LEN: usize = 8;
const END_MARKER: &str = "end";

/// Position after a logout.
const LOGOUT_MARKER: &str = ".logout";

const GAINS_SEPARATOR: char = '~';

/// A well-formed id. It has only printable ASCII characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventId(String);

impl EventId {
    /// Returns the id without a position of the stream that `description` describes.
    pub fn for_stream(description: &str) -> Self {
        let hash = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(description));
        Self(format!("{}..", &hash[..SCOPE_LEN]))
    }

    /// Parses a client's id. Its `pid` and offset are checked only by a recovery.
    pub fn parse(text: &str) -> Option<Self> {
        let (scope, rest) = text.split_once('.')?;
        let is_valid = text.len() <= MAX_ID_BYTES
            && text.bytes().all(|byte| byte.is_ascii_graphic())
            && scope.len() == SCOPE_LEN
            && (rest == END_MARKER || rest.contains('.'));
        is_valid.then(|| Self(text.to_owned()))
    }

    /// Returns the id as clients get it.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether both ids are of streams that asked for the same.
    pub fn has_scope_of(&self, other: &Self) -> bool {
        self.0[..SCOPE_LEN] == other.0[..SCOPE_LEN]
    }

    /// Returns whether the stream has ended for good.
    pub fn is_final(&self) -> bool {
        self.position() == END_MARKER
    }

    /// Returns whether the stream has ended with its login, so that only a new login reopens it.
    pub fn is_logged_out(&self) -> bool {
        self.position() == LOGOUT_MARKER
    }

    /// Returns the private session id of the socket to recover.
    pub fn pid(&self) -> Option<&str> {
        let socket = self.socket()?;
        socket
            .split(GAINS_SEPARATOR)
            .next()
            .filter(|it| !it.is_empty())
    }

    /// Returns the number of gained rooms that the client has been told of.
    pub fn gain_count(&self) -> u32 {
        let gains = self.socket().and_then(|it| it.split_once(GAINS_SEPARATOR));
        gains.and_then(|(_, count)| count.parse().ok()).unwrap_or(0)
    }

    /// Notes that the client is told of all gained rooms with this id.
    pub fn set_gain_count(&mut self, count: u32) {
        if let Some(pid) = self.pid().filter(|_| count != self.gain_count()) {
            let (scope, offset) = (&self.0[..SCOPE_LEN], self.offset().unwrap_or_default());
            self.0 = format!("{scope}.{pid}{GAINS_SEPARATOR}{count}.{offset}");
        }
    }

    /// Returns the offset of the last recoverable event.
    pub fn offset(&self) -> Option<&str> {
        Some(self.position().split_once('.')?.1).filter(|it| !it.is_empty())
    }

    /// Moves to the start of a new socket. Without a `pid`, the id recovers nothing.
    pub fn restart(&mut self, pid: Option<&str>) {
        self.0.truncate(SCOPE_LEN + 1);
        self.0.extend([pid.unwrap_or_default(), "."]);
    }

    /// Marks the stream as ended for good.
    pub fn finish(&mut self) {
        self.0.truncate(SCOPE_LEN + 1);
        self.0.push_str(END_MARKER);
    }

    pub(super) fn mark_logged_out(&mut self) {
        self.0.truncate(SCOPE_LEN + 1);
        self.0.push_str(LOGOUT_MARKER);
    }

    pub(super) fn set_offset(&mut self, offset: &str) {
        if let Some(socket_len) = self.socket().map(str::len) {
            self.0.truncate(SCOPE_LEN + socket_len + 2);
            self.0.push_str(offset);
        }
    }

    /// Returns the `pid` with the gains.
    fn socket(&self) -> Option<&str> {
        Some(self.position().split_once('.')?.0).filter(|it| !it.is_empty())
    }

    fn position(&self) -> &str {
        &self.0[SCOPE_LEN + 1..]
    }
}
