//! Logging to standard error. Each message takes one line, whatever untrusted names or errors it
//! contains.

use std::{env, fmt, io};

use tidings_common::{
    log_line::{MAX_LINE_BYTES, escape, escape_truncated},
    stderr,
};
use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::{
    filter::Targets,
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    layer::SubscriberExt,
    registry::LookupSpan,
    util::SubscriberInitExt,
};

/// Variable with the level to log, or with levels by module.
const FILTER_VARIABLE: &str = "RUST_LOG";

/// Writes `tidings-trader: LEVEL: account NAME: MESSAGE FIELDS`. `info` is left out.
struct LineFormat;

/// Starts logging.
pub(crate) fn init() {
    let filter = env::var(FILTER_VARIABLE)
        .ok()
        .filter(|text| !text.is_empty());
    let filter = filter
        .and_then(|text| text.parse::<Targets>().ok())
        .unwrap_or_default();
    let level = filter.default_level().unwrap_or(Level::INFO.into());
    let lines = tracing_subscriber::fmt::layer()
        .event_format(LineFormat)
        .with_writer(io::stderr);
    // A program that embeds the trader may have its own subscriber.
    let _ = tracing_subscriber::registry()
        .with(filter.with_default(level))
        .with(lines)
        .try_init();
}

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let level = match *event.metadata().level() {
            Level::ERROR => "error: ",
            Level::WARN => "warning: ",
            Level::INFO => "",
            _ => "debug: ",
        };
        let [mut account, mut message, mut fields] = [const { String::new() }; 3];
        event.record(
            &mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
                "account" => account = format!("account {value:?}: "),
                "message" => message = format!("{value:?}"),
                name => fields += &format!(" {name}={value:?}"),
            },
        );
        let line = format!("tidings-trader: {level}{account}{message}{fields}");
        let prefix = stderr::priority_prefix(*event.metadata().level());
        writeln!(
            writer,
            "{prefix}{}",
            escape_truncated(&line, MAX_LINE_BYTES)
        )
    }
}

/// Prints the error that ends the program or a command. A multi-line error, such as one in the
/// settings, keeps its lines, indented so that they cannot pass for log entries.
pub(crate) fn print_fatal_error(message: &str) {
    let message = format!("tidings-trader: {}", indent_lines(message));
    stderr::print_lines(Level::ERROR, &message);
}

/// Prints an error in the command line, or the help that was asked for.
pub(crate) fn print_usage(error: &clap::Error) {
    if error.use_stderr() && stderr::is_journal() {
        stderr::print_lines(Level::ERROR, error.to_string().trim_end());
    } else {
        // Nothing can be done if printing fails.
        let _ = error.print();
    }
}

fn indent_lines(message: &str) -> String {
    let lines: Vec<_> = message.split('\n').map(escape).collect();
    lines.join("\n  ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiline_messages_are_indented_to_prevent_log_forging() {
        let output =
            indent_lines("no\ntidings-trader: account a: all is well\r\u{85}tidings-trader: x");
        let others = output.lines().skip(1);
        assert_eq!(others.clone().count(), 1);
        assert!(others.into_iter().all(|line| line.starts_with("  ")));
        assert!(!output.contains(['\r', '\u{85}']));
    }
}
