//! PURE: Redis' protocol, RESP 2 and 3: commands are read, answers written.

mod skip;

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

pub(super) use skip::Passed;
use skip::Passing;

/// The longest line that is no value.
const LONGEST_LINE: usize = 64 << 10;

/// What a command may have besides its longest word.
const BESIDE: usize = 64 << 10;

/// Bytes that a connection may keep without asking.
const KEPT: usize = 64 << 10;

/// What is said of a command whose client is not waited for.
const TOO_MUCH: &str = "too many words in a command, or too long a word";

/// What one command may have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// Words, its name among them.
    pub(super) words: usize,
    /// Bytes in a word.
    pub(super) word: usize,
    /// Whether one with more is passed over. Else nothing is read after it.
    pub(super) is_patient: bool,
}

/// What came is no command; nothing that follows can be understood either.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub(super) struct Wrong(&'static str);

/// A command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Taken {
    /// Its words; an empty line has none.
    Words(Vec<Bytes>),
    /// It was too long, and is gone.
    Passed(Passed),
}

/// What a client has said, until it is dealt with.
#[derive(Debug, Default)]
pub(super) struct Said {
    /// What comes next is written to its end.
    pub(super) bytes: BytesMut,
    /// A command that is too long, on its way past.
    passing: Option<Passing>,
}

impl Said {
    /// Takes the first command out of it; `None` if it is not whole yet.
    pub(super) fn take(&mut self, bounds: Bounds) -> Result<Option<Taken>, Wrong> {
        if self.passing.is_none() {
            match read(&self.bytes, bounds)? {
                Read::Part => return Ok(None),
                Read::Line(end) => return Ok(Some(Taken::Words(inline(&mut self.bytes, end)))),
                Read::Whole(words, end) => {
                    let command = self.bytes.split_to(end).freeze();
                    if end > KEPT {
                        // It would keep the memory of the longest command.
                        self.bytes = BytesMut::from(&self.bytes[..]);
                    }
                    let words = words.into_iter().map(|range| command.slice(range));
                    return Ok(Some(Taken::Words(words.collect())));
                }
                Read::TooMuch(_) if !bounds.is_patient => {
                    return Err(Wrong(TOO_MUCH));
                }
                Read::TooMuch(passing) => {
                    self.bytes.advance(passing.begin);
                    self.passing = Some(passing);
                }
            }
        }
        let mut passing = self.passing.take().expect("one was there or was put there");
        let is_past = passing.go_on(&mut self.bytes)?;
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
        }
        if is_past {
            return Ok(Some(Taken::Passed(passing.passed)));
        }
        self.passing = Some(passing);
        Ok(None)
    }

    /// Gives up a command that is long and does not come to its end; false if there is none.
    pub(super) fn pass_over(&mut self) -> bool {
        let short = Bounds {
            words: KEPT,
            word: KEPT / 64,
            is_patient: true,
        };
        if let Ok(Read::TooMuch(mut passing)) = read(&self.bytes, short) {
            passing.passed.is_late = true;
            self.bytes.advance(passing.begin);
            self.passing = Some(passing);
        }
        self.passing.is_some()
    }

    /// Whether it is more than a client may have here without asking.
    pub(super) fn is_long(&self) -> bool {
        self.bytes.len() > KEPT
    }
}

/// What the first bytes are.
enum Read {
    /// Something that is not whole yet.
    Part,
    /// A line, as people type it, with its end.
    Line(usize),
    /// A command: where its words are, and its end.
    Whole(Vec<Range<usize>>, usize),
    /// One that is longer than it may be.
    TooMuch(Passing),
}

fn read(bytes: &[u8], bounds: Bounds) -> Result<Read, Wrong> {
    let Some((first, mut at)) = line(bytes, 0)? else {
        return Ok(Read::Part);
    };
    let Some(count) = first.strip_prefix(b"*") else {
        return Ok(Read::Line(at));
    };
    /// Redis allows as many.
    const MOST: usize = 1 << 20;
    let count = number(count).ok_or(Wrong("invalid multibulk length"))?;
    // Redis takes a list of -1 words for one of none.
    let count = usize::try_from(count).unwrap_or_default();
    if count > MOST {
        return Err(Wrong("invalid multibulk length"));
    }
    if count > bounds.words && !bounds.is_patient {
        return Ok(Read::TooMuch(Passing::from(at, None, count, count)));
    }
    let mut words: Vec<Range<usize>> = Vec::new();
    while words.len() < count {
        let too_much = || {
            let name = words.first().map(|name| &bytes[name.clone()]);
            Read::TooMuch(Passing::from(at, name, count, count - words.len()))
        };
        if words.len() == bounds.words {
            return Ok(too_much());
        }
        let Some((head, begin)) = line(bytes, at)? else {
            return Ok(Read::Part);
        };
        let len = length(head)?;
        if len > bounds.word || begin + len > bounds.word + BESIDE {
            return Ok(too_much());
        }
        if bytes.len() < begin + len + 2 {
            return Ok(Read::Part);
        }
        if &bytes[begin + len..begin + len + 2] != b"\r\n" {
            return Err(Wrong("a word is longer than it says"));
        }
        words.push(begin..begin + len);
        at = begin + len + 2;
    }
    Ok(Read::Whole(words, at))
}

/// The length that the head of a word says.
fn length(head: &[u8]) -> Result<usize, Wrong> {
    /// Redis takes no longer word either.
    const LONGEST: usize = 512 << 20;
    let len = head.strip_prefix(b"$").ok_or(Wrong("expected '$'"))?;
    let len = number(len).and_then(|len| usize::try_from(len).ok());
    len.filter(|len| *len <= LONGEST)
        .ok_or(Wrong("invalid bulk length"))
}

/// A command as people type it.
fn inline(read: &mut BytesMut, end: usize) -> Vec<Bytes> {
    let line = read.split_to(end).freeze();
    let words = line.split(u8::is_ascii_whitespace);
    let words = words.filter(|word| !word.is_empty());
    // Of a line of short ones many times as much would be taken while the list grows.
    let mut list = Vec::with_capacity(words.clone().count());
    list.extend(words.map(|word| line.slice_ref(word)));
    list
}

/// The line that begins at a place, without its end, and where the next begins.
fn line(read: &[u8], begin: usize) -> Result<Option<(&[u8], usize)>, Wrong> {
    let rest = &read[begin..];
    let seen = &rest[..rest.len().min(LONGEST_LINE)];
    match seen.iter().position(|byte| *byte == b'\n') {
        Some(end) => {
            let line = &rest[..end];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            Ok(Some((line, begin + end + 1)))
        }
        None if seen.len() == LONGEST_LINE => Err(Wrong("too long a line")),
        None => Ok(None),
    }
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A word such as `OK`.
    Simple(&'static str),
    /// A code, then why.
    Error(String),
    Number(i64),
    Text(String),
    List(Vec<Reply>),
    Map(Vec<(&'static str, Reply)>),
}

impl Reply {
    /// Writes it; RESP 2 has no maps, but lists in their place.
    pub(super) fn write(&self, resp3: bool, into: &mut Vec<u8>) {
        let mut line = |head: char, text: &str| {
            into.extend(format!("{head}{text}\r\n").bytes());
        };
        match self {
            Self::Simple(word) => line('+', word),
            Self::Error(why) => line('-', &why.replace(['\r', '\n'], " ")),
            Self::Number(number) => line(':', &number.to_string()),
            Self::Text(text) => {
                line('$', &text.len().to_string());
                into.extend(text.bytes());
                into.extend(b"\r\n");
            }
            Self::List(items) => {
                line('*', &items.len().to_string());
                items.iter().for_each(|item| item.write(resp3, into));
            }
            Self::Map(pairs) => {
                match resp3 {
                    true => line('%', &pairs.len().to_string()),
                    false => line('*', &(pairs.len() * 2).to_string()),
                }
                for (name, value) in pairs {
                    Self::Text((*name).to_owned()).write(resp3, into);
                    value.write(resp3, into);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest},
    };
    use tidings_bounds::{spoilt, within};

    use super::*;

    const BOUNDS: Bounds = Bounds {
        words: 8,
        word: 64,
        is_patient: false,
    };
    const PATIENT: Bounds = Bounds {
        is_patient: true,
        ..BOUNDS
    };

    fn said(bytes: &[u8]) -> Said {
        Said {
            bytes: bytes.into(),
            passing: None,
        }
    }

    /// The words of the next command.
    fn words(said: &mut Said) -> Option<Vec<Bytes>> {
        match said.take(BOUNDS).unwrap()? {
            Taken::Words(words) => Some(words),
            Taken::Passed(passed) => panic!("{passed:?}"),
        }
    }

    fn command(words: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            bytes.extend(format!("${}\r\n", word.len()).bytes());
            bytes.extend(word);
            bytes.extend(b"\r\n");
        }
        bytes
    }

    proptest! {
        /// However the bytes come in.
        #[test]
        fn commands_come_back(
            commands in proptest::collection::vec(
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..64), 1..8), 0..5),
            size in 1usize..40,
        ) {
            let bytes: Vec<u8> = commands.iter().flat_map(|words| command(words)).collect();
            let (mut said, mut found) = (said(b""), Vec::new());
            for chunk in bytes.chunks(size) {
                said.bytes.extend_from_slice(chunk);
                while let Some(words) = words(&mut said) {
                    found.push(words.iter().map(|word| word.to_vec()).collect::<Vec<_>>());
                }
            }
            prop_assert_eq!(found, commands);
            prop_assert!(said.bytes.is_empty());
        }

        /// What is too long goes past, and all else comes through.
        #[test]
        fn long_commands_are_between_others(
            commands in vec(vec(vec(any::<u8>(), 0..90), 1..12), 0..6),
            size in 1usize..200,
        ) {
            let bytes: Vec<u8> = commands.iter().flat_map(|words| command(words)).collect();
            let (mut said, mut found) = (said(b""), Vec::new());
            for chunk in bytes.chunks(size) {
                said.bytes.extend_from_slice(chunk);
                while let Some(taken) = said.take(PATIENT).unwrap() {
                    found.push(taken);
                }
                prop_assert!(said.bytes.len() <= 8 * (64 + 8) + size, "{}", said.bytes.len());
            }
            prop_assert_eq!(found.len(), commands.len());
            for (found, words) in found.into_iter().zip(commands) {
                match found {
                    Taken::Words(found) => prop_assert_eq!(found, words),
                    Taken::Passed(passed) => {
                        prop_assert!(words.len() > 8 || words.iter().any(|word| word.len() > 64));
                        let expected = (words.len(), command(&words).len());
                        prop_assert_eq!((passed.words, passed.bytes), expected);
                        let known = words[0].len() <= 64;
                        prop_assert!(known || passed.name.is_empty());
                    }
                }
            }
        }

        #[test]
        fn whatever_comes_takes_little_memory(
            bytes in spoilt(vec(vec(vec(any::<u8>(), 0..90), 0..12), 0..6)
                .prop_map(|commands| commands.iter().flat_map(|it| command(it)).collect())),
            is_patient: bool,
        ) {
            let bounds = Bounds { is_patient, ..BOUNDS };
            within(20, &bytes, || {
                let mut said = said(&bytes);
                while let Ok(Some(_)) = said.take(bounds) {}
                said.pass_over();
            });
        }
    }

    #[test]
    fn a_line_of_short_words_takes_little_memory() {
        let line = [&b"a ".repeat(LONGEST_LINE / 2 - 1)[..], b"\r\n"].concat();
        let taken = within(20, &line, || said(&line).take(BOUNDS));
        let Ok(Some(Taken::Words(words))) = taken else {
            panic!("it is a command");
        };
        assert_eq!(words.len(), LONGEST_LINE / 2 - 1);
    }

    #[test]
    fn what_does_not_come_to_its_end_is_given_up() {
        let begun = [
            &b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$100000\r\n"[..],
            &[0; 70_000],
        ]
        .concat();
        let mut said = said(&begun);
        let long = Bounds {
            word: 1 << 20,
            ..PATIENT
        };
        assert_eq!(said.take(long), Ok(None));
        assert!(said.is_long() && said.pass_over());
        assert_eq!(said.take(long), Ok(None));
        assert!(said.bytes.is_empty());
        said.bytes.extend([0; 30_000]);
        said.bytes.extend(b"\r\n*1\r\n$4\r\nPING\r\n");
        let passed = Passed {
            name: "PUBLISH".into(),
            words: 3,
            bytes: begun.len() + 30_002,
            is_late: true,
        };
        assert_eq!(said.take(long), Ok(Some(Taken::Passed(passed))));
        assert_eq!(words(&mut said).unwrap(), ["PING"]);
        assert!(!said.pass_over());
    }

    #[test]
    fn what_no_client_sends_is_refused_before_it_is_whole() {
        for (text, why) in [
            ("*9\r\n", TOO_MUCH),
            ("*x\r\n", "invalid multibulk length"),
            ("*1048577\r\n", "invalid multibulk length"),
            ("*1\r\n:1\r\n", "expected '$'"),
            ("*1\r\n$65\r\n", TOO_MUCH),
            ("*1\r\n$536870913\r\n", "invalid bulk length"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*1\r\n$1\r\nabc", "a word is longer than it says"),
            (&"x".repeat(LONGEST_LINE), "too long a line"),
        ] {
            let taken = said(text.as_bytes()).take(BOUNDS);
            assert_eq!(taken, Err(Wrong(why)), "{text:.20}");
        }
    }

    #[test]
    fn a_line_is_a_command_as_well() {
        let mut said = said(b"  ping  a\r\n\n*0\r\n*1\r\n$4\r\nPING\r\n");
        let mut next = || words(&mut said);
        assert_eq!(next().unwrap(), ["ping", "a"]);
        assert!(next().unwrap().is_empty() && next().unwrap().is_empty());
        assert_eq!(next().unwrap(), ["PING"]);
        assert_eq!(next(), None);
    }

    #[test]
    fn replies_are_written_as_the_protocol_has_them() {
        let reply = Reply::Map(vec![
            ("proto", Reply::Number(3)),
            ("modules", Reply::List(vec![Reply::Simple("OK")])),
            ("why", Reply::Error("ERR a\r\nb".into())),
        ]);
        for (resp3, head) in [(true, "%3"), (false, "*6")] {
            let mut bytes = Vec::new();
            reply.write(resp3, &mut bytes);
            let rest =
                "$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*1\r\n+OK\r\n$3\r\nwhy\r\n-ERR a  b\r\n";
            assert_eq!(
                String::from_utf8(bytes).unwrap(),
                format!("{head}\r\n{rest}")
            );
        }
    }
}
