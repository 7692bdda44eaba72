//! Output to standard error. If that is systemd's journal, each line starts with its priority, so
//! that `journalctl -p` can select it. The journal removes the prefix; see `sd-daemon(3)`.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    env,
    fs::File,
    io::{self, Write},
    os::{fd::AsFd, unix::fs::MetadataExt},
    panic::{self, PanicHookInfo},
    sync::LazyLock,
    thread,
};

use tracing::Level;

use crate::log_line::{MAX_LINE_BYTES, escape_truncated};

/// Returns whether standard error is connected to the journal.
pub fn is_journal() -> bool {
    // A process inherits the variable even if its output is redirected.
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        env::var("JOURNAL_STREAM").is_ok_and(|journal| stream_id().is_ok_and(|id| id == journal))
    });
    *IS_JOURNAL
}

/// Returns the text that must start a line of this level. It is empty outside the journal.
pub fn priority_prefix(level: Level) -> &'static str {
    match level {
        _ if !is_journal() => "",
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Prints `text` and a newline. All its lines get the priority of `level`.
pub fn print_lines(level: Level, text: &str) {
    let prefix = priority_prefix(level);
    let lines = text.split('\n').flat_map(|line| [prefix, line, "\n"]);
    // There is nowhere to report a failure.
    let _ = io::stderr().write_all(lines.collect::<String>().as_bytes());
}

/// Makes panics appear as errors in the journal. Elsewhere, they keep Rust's own report.
pub fn install_panic_hook() {
    if is_journal() {
        panic::set_hook(Box::new(print_panic));
    }
}

fn print_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let report = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
    // The message may quote untrusted text, so it takes one line, as a log event does.
    let report = report.replacen('\n', " ", 1);
    print_lines(Level::ERROR, &escape_truncated(&report, MAX_LINE_BYTES));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_lines(Level::ERROR, backtrace.to_string().trim_end());
    }
}

/// Identifies standard error in the format of `JOURNAL_STREAM`; see `systemd.exec(5)`.
fn stream_id() -> io::Result<String> {
    let metadata = File::from(io::stderr().as_fd().try_clone_to_owned()?).metadata()?;
    Ok(format!("{}:{}", metadata.dev(), metadata.ino()))
}

#[cfg(test)]
mod tests {
    use std::{
        os::{fd::OwnedFd, unix::net::UnixStream},
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn panic_is_an_error_in_the_journal() {
        const CHILD_VARIABLE: &str = "TIDINGS_TEST_PANIC";
        if env::var_os(CHILD_VARIABLE).is_some() {
            install_panic_hook();
            panic!("first\n<6>second");
        }
        let (journal, stream) = UnixStream::pair().unwrap();
        let stream = File::from(OwnedFd::from(stream));
        let id = stream.metadata().unwrap();
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["panic_is_an_error_in_the_journal", "--nocapture"])
            .envs([(CHILD_VARIABLE, "1"), ("RUST_LIB_BACKTRACE", "1")])
            .env("JOURNAL_STREAM", format!("{}:{}", id.dev(), id.ino()))
            .stdout(Stdio::null())
            .stderr(stream)
            .spawn()
            .unwrap();
        let log = io::read_to_string(journal).unwrap();
        assert!(!child.wait().unwrap().success());
        assert!(log.lines().all(|line| line.starts_with("<3>")), "{log}");
        let (report, backtrace) = log.split_once('\n').unwrap();
        assert!(report.contains("' panicked at "), "{log}");
        assert!(report.ends_with(r": first\n<6>second"), "{log}");
        assert!(!backtrace.is_empty());
    }
}
