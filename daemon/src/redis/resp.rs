//! PURE: the Redis wire protocol, RESP2 and RESP3. Parses commands and encodes replies.

mod skip;

use std::{fmt::Display, io::Write, ops::Range};

use bytes::{Buf, Bytes, BytesMut};
use tidings_common::memory::{MemoryCharge, MemoryUse};

use skip::CommandSkipper;
pub(super) use skip::SkippedCommand;

/// Maximum length of a header line or inline command.
const MAX_LINE_BYTES: usize = 64 << 10;

/// Maximum size of a command beyond the limit for a single argument.
const MAX_COMMAND_OVERHEAD_BYTES: usize = 64 << 10;

/// Size above which a command counts as large. Only a few large commands are read at once, across
/// all connections.
pub(super) const LARGE_COMMAND_THRESHOLD_BYTES: usize = 64 << 10;

/// Error for an oversized command when skipping is not allowed.
const OVERSIZED_COMMAND_ERROR: &str = "too many arguments, or an argument is too long";

/// Size limits for one command.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandLimits {
    /// Maximum number of arguments, including the command name.
    pub(super) max_args: usize,
    /// Maximum size of one argument.
    pub(super) max_arg_bytes: usize,
    /// Whether an oversized command is skipped. Otherwise it is a protocol error.
    pub(super) skip_oversized: bool,
}

/// The input is not valid RESP. The connection cannot be resynchronized after this.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub(super) struct ProtocolError(&'static str);

/// A command taken from the input buffer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedCommand {
    /// The command's name and arguments. Empty for a blank line.
    NameAndArgs(Vec<Bytes>),
    /// The command was too large or too slow, and was discarded.
    Skipped(SkippedCommand),
}

/// Input buffer of a connection, from which commands are parsed.
#[derive(Debug, Default)]
pub(super) struct CommandBuffer {
    /// Unparsed input. New data is appended to it.
    pub(super) unparsed_bytes: BytesMut,
    /// State of an oversized command that is being discarded.
    command_skipper: Option<CommandSkipper>,
    /// Counts a large command while it arrives and is executed.
    charge: Option<MemoryCharge>,
}

impl CommandBuffer {
    /// Removes and returns the first command, or `None` if it is incomplete.
    pub(super) fn next_command(
        &mut self,
        limits: CommandLimits,
    ) -> Result<Option<ParsedCommand>, ProtocolError> {
        if self.command_skipper.is_none() {
            match scan_command(&self.unparsed_bytes, limits)? {
                ScanResult::Incomplete => return Ok(None),
                ScanResult::InlineCommand(end) => {
                    return Ok(Some(ParsedCommand::NameAndArgs(parse_inline_command(
                        &mut self.unparsed_bytes,
                        end,
                    ))));
                }
                ScanResult::MultibulkCommand(args, end) => {
                    let command = self.unparsed_bytes.split_to(end).freeze();
                    if end > LARGE_COMMAND_THRESHOLD_BYTES {
                        // Copy the remainder, so that the large allocation can be freed.
                        self.unparsed_bytes = BytesMut::from(&self.unparsed_bytes[..]);
                    }
                    let args = args.into_iter().map(|range| command.slice(range));
                    return Ok(Some(ParsedCommand::NameAndArgs(args.collect())));
                }
                ScanResult::OversizedCommand(_) if !limits.skip_oversized => {
                    return Err(ProtocolError(OVERSIZED_COMMAND_ERROR));
                }
                ScanResult::OversizedCommand(skipper) => {
                    self.unparsed_bytes.advance(skipper.start_offset);
                    self.command_skipper = Some(skipper);
                }
            }
        }
        let mut skipper = self
            .command_skipper
            .take()
            .expect("a skipper was set above");
        let is_done = skipper.discard_buffered_bytes(&mut self.unparsed_bytes)?;
        if self.unparsed_bytes.is_empty() {
            self.unparsed_bytes = BytesMut::new();
        }
        if is_done {
            return Ok(Some(ParsedCommand::Skipped(skipper.skipped_command)));
        }
        self.command_skipper = Some(skipper);
        Ok(None)
    }

    /// Starts discarding a large command that has stalled. Returns `false` if there is none.
    pub(super) fn skip_stalled_command(&mut self) -> bool {
        let short = CommandLimits {
            max_args: LARGE_COMMAND_THRESHOLD_BYTES,
            max_arg_bytes: LARGE_COMMAND_THRESHOLD_BYTES / 64,
            skip_oversized: true,
        };
        if let Ok(ScanResult::OversizedCommand(mut skipper)) =
            scan_command(&self.unparsed_bytes, short)
        {
            skipper.skipped_command.timed_out = true;
            self.unparsed_bytes.advance(skipper.start_offset);
            self.command_skipper = Some(skipper);
        }
        self.command_skipper.is_some()
    }

    /// Counts the buffered input, if it is large, until the next call.
    pub(super) fn update_charge(&mut self) {
        let charge = || MemoryUse::RequestBodies.charge(self.unparsed_bytes.len());
        self.charge = self.holds_large_command().then(charge);
    }

    /// Returns whether the buffered input exceeds `LARGE_COMMAND_THRESHOLD_BYTES`, so that reading
    /// more needs a permit.
    pub(super) fn holds_large_command(&self) -> bool {
        self.unparsed_bytes.len() > LARGE_COMMAND_THRESHOLD_BYTES
    }
}

/// Result of scanning the start of the input.
enum ScanResult {
    /// More input is needed.
    Incomplete,
    /// An inline command, with its end offset.
    InlineCommand(usize),
    /// A multibulk command: the range of each argument, and its end offset.
    MultibulkCommand(Vec<Range<usize>>, usize),
    /// A command that exceeds the limits.
    OversizedCommand(CommandSkipper),
}

fn scan_command(bytes: &[u8], limits: CommandLimits) -> Result<ScanResult, ProtocolError> {
    let Some((first, mut at)) = read_line(bytes, 0)? else {
        return Ok(ScanResult::Incomplete);
    };
    let Some(count) = first.strip_prefix(b"*") else {
        return Ok(ScanResult::InlineCommand(at));
    };
    /// Maximum number of arguments that a command may declare. Matches the limit of Redis.
    const MAX_MULTIBULK_LEN: usize = 1 << 20;
    let count = parse_integer(count).ok_or(ProtocolError("invalid multibulk length"))?;
    // Redis treats a count of -1 as an empty command.
    let count = usize::try_from(count).unwrap_or_default();
    if count > MAX_MULTIBULK_LEN {
        return Err(ProtocolError("invalid multibulk length"));
    }
    if count > limits.max_args && !limits.skip_oversized {
        return Ok(ScanResult::OversizedCommand(CommandSkipper::new(
            at, None, count, count,
        )));
    }
    let mut args: Vec<Range<usize>> = Vec::new();
    while args.len() < count {
        let oversized = || {
            let name = args.first().map(|name| &bytes[name.clone()]);
            ScanResult::OversizedCommand(CommandSkipper::new(at, name, count, count - args.len()))
        };
        if args.len() == limits.max_args {
            return Ok(oversized());
        }
        let Some((head, begin)) = read_line(bytes, at)? else {
            return Ok(ScanResult::Incomplete);
        };
        let len = parse_bulk_len(head)?;
        if len > limits.max_arg_bytes
            || begin + len > limits.max_arg_bytes + MAX_COMMAND_OVERHEAD_BYTES
        {
            return Ok(oversized());
        }
        if bytes.len() < begin + len + 2 {
            return Ok(ScanResult::Incomplete);
        }
        if &bytes[begin + len..begin + len + 2] != b"\r\n" {
            return Err(ProtocolError(
                "bulk string is longer than its declared length",
            ));
        }
        args.push(begin..begin + len);
        at = begin + len + 2;
    }
    Ok(ScanResult::MultibulkCommand(args, at))
}

/// Parses the length from the `$<len>` header of a bulk string.
fn parse_bulk_len(head: &[u8]) -> Result<usize, ProtocolError> {
    /// Maximum declared length of a bulk string. Matches the limit of Redis.
    const MAX_BULK_LEN: usize = 512 << 20;
    let len = head
        .strip_prefix(b"$")
        .ok_or(ProtocolError("expected '$'"))?;
    let len = parse_integer(len).and_then(|len| usize::try_from(len).ok());
    len.filter(|len| *len <= MAX_BULK_LEN)
        .ok_or(ProtocolError("invalid bulk length"))
}

/// Splits an inline command at whitespace.
fn parse_inline_command(buffer: &mut BytesMut, end: usize) -> Vec<Bytes> {
    let line = buffer.split_to(end).freeze();
    let args = line.split(u8::is_ascii_whitespace);
    let args = args.filter(|arg| !arg.is_empty());
    // Allocate the exact size. For many short arguments, growing the list would take many times the
    // input size.
    let mut list = Vec::with_capacity(args.clone().count());
    list.extend(args.map(|arg| line.slice_ref(arg)));
    list
}

/// Returns the line that starts at `begin`, without its terminator, and the offset of the next
/// line.
fn read_line(buffer: &[u8], begin: usize) -> Result<Option<(&[u8], usize)>, ProtocolError> {
    let rest = &buffer[begin..];
    let window = &rest[..rest.len().min(MAX_LINE_BYTES)];
    match window.iter().position(|byte| *byte == b'\n') {
        Some(end) => {
            let line = &rest[..end];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            Ok(Some((line, begin + end + 1)))
        }
        None if window.len() == MAX_LINE_BYTES => Err(ProtocolError("line too long")),
        None => Ok(None),
    }
}

fn parse_integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A simple string, such as `OK`.
    SimpleString(&'static str),
    /// An error code followed by a message.
    Error(String),
    Integer(i64),
    BulkString(Bytes),
    Null,
    /// Out-of-band data, which is an array in RESP2.
    Push(Vec<Reply>),
    Array(Vec<Reply>),
    Map(Vec<(&'static str, Reply)>),
}

impl Reply {
    /// Appends the encoded reply to `into`. RESP2 has no maps, so they become flat arrays.
    pub(super) fn encode_into(&self, resp3: bool, into: &mut Vec<u8>) {
        match self {
            Self::SimpleString(arg) => write_line('+', arg, into),
            Self::Error(message) => write_line('-', message.replace(['\r', '\n'], " "), into),
            Self::Integer(number) => write_line(':', number, into),
            Self::BulkString(bytes) => write_bulk_string(bytes, into),
            Self::Null if resp3 => write_line('_', "", into),
            Self::Null => write_line('$', -1, into),
            Self::Array(items) | Self::Push(items) => {
                let is_push = resp3 && matches!(self, Self::Push(_));
                write_line(if is_push { '>' } else { '*' }, items.len(), into);
                items.iter().for_each(|item| item.encode_into(resp3, into));
            }
            Self::Map(pairs) => {
                match resp3 {
                    true => write_line('%', pairs.len(), into),
                    false => write_line('*', pairs.len() * 2, into),
                }
                for (name, value) in pairs {
                    write_bulk_string(name.as_bytes(), into);
                    value.encode_into(resp3, into);
                }
            }
        }
    }
}

/// Encodes a push of bulk strings, up to the content of the last one. That and a CRLF must follow.
pub(super) fn write_push_header(
    fields: &[&[u8]],
    last_len: usize,
    resp3: bool,
    into: &mut Vec<u8>,
) {
    write_line(if resp3 { '>' } else { '*' }, fields.len() + 1, into);
    fields
        .iter()
        .for_each(|field| write_bulk_string(field, into));
    write_line('$', last_len, into);
}

fn write_bulk_string(bytes: &[u8], into: &mut Vec<u8>) {
    write_line('$', bytes.len(), into);
    into.extend_from_slice(bytes);
    into.extend(b"\r\n");
}

fn write_line(kind: char, content: impl Display, into: &mut Vec<u8>) {
    write!(into, "{kind}{content}\r\n").expect("writing to a Vec cannot fail");
}

#[cfg(test)]
mod tests {
    use proptest::{
        collection::vec,
        prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest},
    };
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    const LIMITS_REJECTING_OVERSIZED: CommandLimits = CommandLimits {
        max_args: 8,
        max_arg_bytes: 64,
        skip_oversized: false,
    };
    const LIMITS_SKIPPING_OVERSIZED: CommandLimits = CommandLimits {
        skip_oversized: true,
        ..LIMITS_REJECTING_OVERSIZED
    };

    fn command_buffer_with(bytes: &[u8]) -> CommandBuffer {
        CommandBuffer {
            unparsed_bytes: bytes.into(),
            ..CommandBuffer::default()
        }
    }

    /// Returns the arguments of the next command.
    fn next_command_args(buffer: &mut CommandBuffer) -> Option<Vec<Bytes>> {
        match buffer.next_command(LIMITS_REJECTING_OVERSIZED).unwrap()? {
            ParsedCommand::NameAndArgs(args) => Some(args),
            ParsedCommand::Skipped(skipped) => panic!("{skipped:?}"),
        }
    }

    fn encode_command(args: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            bytes.extend(format!("${}\r\n", arg.len()).bytes());
            bytes.extend(arg);
            bytes.extend(b"\r\n");
        }
        bytes
    }

    proptest! {
        /// Parsing does not depend on how the input is split into chunks.
        #[test]
        fn commands_round_trip_in_any_chunking(
            commands in proptest::collection::vec(
                proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..64), 1..8), 0..5),
            size in 1usize..40,
        ) {
            let bytes: Vec<u8> = commands.iter().flat_map(|args| encode_command(args)).collect();
            let (mut buffer, mut found) = (command_buffer_with(b""), Vec::new());
            for chunk in bytes.chunks(size) {
                buffer.unparsed_bytes.extend_from_slice(chunk);
                while let Some(args) = next_command_args(&mut buffer) {
                    found.push(args.iter().map(|arg| arg.to_vec()).collect::<Vec<_>>());
                }
            }
            prop_assert_eq!(found, commands);
            prop_assert!(buffer.unparsed_bytes.is_empty());
        }

        /// Oversized commands are skipped, and the others are parsed normally.
        #[test]
        fn oversized_commands_are_skipped(
            commands in vec(vec(vec(any::<u8>(), 0..90), 1..12), 0..6),
            size in 1usize..200,
        ) {
            let bytes: Vec<u8> = commands.iter().flat_map(|args| encode_command(args)).collect();
            let (mut buffer, mut found) = (command_buffer_with(b""), Vec::new());
            for chunk in bytes.chunks(size) {
                buffer.unparsed_bytes.extend_from_slice(chunk);
                while let Some(parsed) = buffer.next_command(LIMITS_SKIPPING_OVERSIZED).unwrap() {
                    found.push(parsed);
                }
                prop_assert!(buffer.unparsed_bytes.len() <= 8 * (64 + 8) + size, "{}", buffer.unparsed_bytes.len());
            }
            prop_assert_eq!(found.len(), commands.len());
            for (found, args) in found.into_iter().zip(commands) {
                match found {
                    ParsedCommand::NameAndArgs(found) => prop_assert_eq!(found, args),
                    ParsedCommand::Skipped(skipped) => {
                        prop_assert!(args.len() > 8 || args.iter().any(|arg| arg.len() > 64));
                        let expected = (args.len(), encode_command(&args).len());
                        prop_assert_eq!((skipped.arg_count, skipped.total_bytes), expected);
                        let known = args[0].len() <= 64;
                        prop_assert!(known || skipped.name.is_empty());
                    }
                }
            }
        }

        #[test]
        fn memory_is_bounded_for_any_input(
            bytes in with_random_mutations(vec(vec(vec(any::<u8>(), 0..90), 0..12), 0..6)
                .prop_map(|commands| commands.iter().flat_map(|it| encode_command(it)).collect())),
            skip_oversized: bool,
        ) {
            let limits = CommandLimits { skip_oversized, ..LIMITS_REJECTING_OVERSIZED };
            assert_memory_bound(20, &bytes, || {
                let mut buffer = command_buffer_with(&bytes);
                while let Ok(Some(_)) = buffer.next_command(limits) {}
                buffer.skip_stalled_command();
            });
        }
    }

    #[test]
    fn inline_command_memory_is_bounded() {
        let line = [&b"a ".repeat(MAX_LINE_BYTES / 2 - 1)[..], b"\r\n"].concat();
        let parsed = assert_memory_bound(20, &line, || {
            command_buffer_with(&line).next_command(LIMITS_REJECTING_OVERSIZED)
        });
        let Ok(Some(ParsedCommand::NameAndArgs(args))) = parsed else {
            panic!("expected an inline command");
        };
        assert_eq!(args.len(), MAX_LINE_BYTES / 2 - 1);
    }

    #[test]
    fn stalled_command_is_skipped() {
        let partial = [
            &b"*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$100000\r\n"[..],
            &[0; 70_000],
        ]
        .concat();
        let mut buffer = command_buffer_with(&partial);
        let long = CommandLimits {
            max_arg_bytes: 1 << 20,
            ..LIMITS_SKIPPING_OVERSIZED
        };
        assert_eq!(buffer.next_command(long), Ok(None));
        assert!(buffer.holds_large_command() && buffer.skip_stalled_command());
        assert_eq!(buffer.next_command(long), Ok(None));
        assert!(buffer.unparsed_bytes.is_empty());
        buffer.unparsed_bytes.extend([0; 30_000]);
        buffer.unparsed_bytes.extend(b"\r\n*1\r\n$4\r\nPING\r\n");
        let skipped = SkippedCommand {
            name: "PUBLISH".into(),
            arg_count: 3,
            total_bytes: partial.len() + 30_002,
            timed_out: true,
        };
        assert_eq!(
            buffer.next_command(long),
            Ok(Some(ParsedCommand::Skipped(skipped)))
        );
        assert_eq!(next_command_args(&mut buffer).unwrap(), ["PING"]);
        assert!(!buffer.skip_stalled_command());
    }

    #[test]
    fn rejects_invalid_command_before_it_is_complete() {
        for (text, message) in [
            ("*9\r\n", OVERSIZED_COMMAND_ERROR),
            ("*x\r\n", "invalid multibulk length"),
            ("*1048577\r\n", "invalid multibulk length"),
            ("*1\r\n:1\r\n", "expected '$'"),
            ("*1\r\n$65\r\n", OVERSIZED_COMMAND_ERROR),
            ("*1\r\n$536870913\r\n", "invalid bulk length"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            (
                "*1\r\n$1\r\nabc",
                "bulk string is longer than its declared length",
            ),
            (&"x".repeat(MAX_LINE_BYTES), "line too long"),
        ] {
            let parsed =
                command_buffer_with(text.as_bytes()).next_command(LIMITS_REJECTING_OVERSIZED);
            assert_eq!(parsed, Err(ProtocolError(message)), "{text:.20}");
        }
    }

    #[test]
    fn parses_inline_commands() {
        let mut buffer = command_buffer_with(b"  ping  a\r\n\n*0\r\n*1\r\n$4\r\nPING\r\n");
        let mut next = || next_command_args(&mut buffer);
        assert_eq!(next().unwrap(), ["ping", "a"]);
        assert!(next().unwrap().is_empty() && next().unwrap().is_empty());
        assert_eq!(next().unwrap(), ["PING"]);
        assert_eq!(next(), None);
    }

    #[test]
    fn encodes_resp2_and_resp3_replies() {
        let reply = Reply::Map(vec![
            ("proto", Reply::Integer(3)),
            ("modules", Reply::Array(vec![Reply::SimpleString("OK")])),
            ("why", Reply::Error("ERR a\r\nb".into())),
        ]);
        for (resp3, head) in [(true, "%3"), (false, "*6")] {
            let mut bytes = Vec::new();
            reply.encode_into(resp3, &mut bytes);
            let rest =
                "$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*1\r\n+OK\r\n$3\r\nwhy\r\n-ERR a  b\r\n";
            assert_eq!(
                String::from_utf8(bytes).unwrap(),
                format!("{head}\r\n{rest}")
            );
        }
    }

    #[test]
    fn large_command_counts_only_received_bytes() {
        let mut buffer = command_buffer_with(b"*1\r\n$1000000\r\n");
        for (len, expected) in [(20, None), (100_000, Some(100_000)), (0, None)] {
            buffer.unparsed_bytes.resize(len, 0);
            buffer.update_charge();
            assert_eq!(buffer.charge.as_ref().map(MemoryCharge::bytes), expected);
        }
    }
}
