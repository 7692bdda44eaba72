//! PURE: a command that is too long goes past; nothing of it is kept but its name.

use bytes::{Buf, BytesMut};

use super::{Wrong, length, line};

/// A command that went past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct Passed {
    /// Its first word, in capitals, if that came before the length was known.
    pub(in crate::redis) name: String,
    /// Its words, that one among them.
    pub(in crate::redis) words: usize,
    /// Its bytes.
    pub(in crate::redis) bytes: usize,
    /// Whether it was given up because it did not come to its end.
    pub(in crate::redis) is_late: bool,
}

/// One on its way.
#[derive(Debug)]
pub(super) struct Passing {
    /// Where it goes on from: what is before that has been looked at.
    pub(super) begin: usize,
    /// Words that have not begun.
    words: usize,
    /// Bytes of the word that has, if it has not ended.
    word: Option<usize>,
    pub(super) passed: Passed,
}

impl Passing {
    /// One of so many words, of which some are still to come from a place on.
    pub(super) fn from(begin: usize, name: Option<&[u8]>, words: usize, to_come: usize) -> Self {
        /// No command that is known has a longer name.
        const NAME: usize = 40;
        let name = name.map(|name| &name[..name.len().min(NAME)]);
        let name = String::from_utf8_lossy(name.unwrap_or_default()).to_ascii_uppercase();
        let passed = Passed {
            name,
            words,
            bytes: begin,
            is_late: false,
        };
        Self {
            begin,
            words: to_come,
            word: None,
            passed,
        }
    }

    /// Drops what is there of it; true at its end.
    pub(super) fn go_on(&mut self, bytes: &mut BytesMut) -> Result<bool, Wrong> {
        loop {
            if let Some(left) = &mut self.word {
                let now = bytes.len().min(*left);
                bytes.advance(now);
                *left -= now;
                if *left > 0 || bytes.len() < 2 {
                    return Ok(false);
                }
                if !bytes.starts_with(b"\r\n") {
                    return Err(Wrong("a word is longer than it says"));
                }
                bytes.advance(2);
                self.word = None;
            }
            if self.words == 0 {
                return Ok(true);
            }
            let Some((head, end)) = line(bytes, 0)? else {
                return Ok(false);
            };
            let len = length(head)?;
            bytes.advance(end);
            self.words -= 1;
            self.word = Some(len);
            self.passed.bytes += end + len + 2;
        }
    }
}
