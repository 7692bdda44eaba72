//! Reads a password from the terminal without echo, or from standard input.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

/// Maximum length of the input line. Slightly more is read to detect an overlong one.
const MAX_PASSWORD_BYTES: u64 = 4096;

/// Byte that Ctrl-C produces while terminal signals are disabled.
const CTRL_C_BYTE: u8 = 3;

/// Error from reading a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum PasswordError {
    /// The input was empty.
    #[error("no password was given")]
    EmptyInput,
    /// The input exceeds `MAX_PASSWORD_BYTES`.
    #[error("the password must not exceed {MAX_PASSWORD_BYTES} bytes")]
    TooLong,
    /// The input is not valid UTF-8.
    #[error("the password is not valid UTF-8")]
    NotUtf8,
    /// The confirmation differs from the first entry.
    #[error("the passwords do not match")]
    ConfirmationMismatch,
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
    /// There is no terminal to prompt on.
    #[error("standard input is not a terminal; use --password-stdin to read the password from it")]
    NoTerminal,
    /// Reading failed.
    #[error("cannot read the password: {0}")]
    Io(#[from] io::Error),
}

/// Prompts twice on the terminal, or reads the first line of standard input if `from_stdin` is set.
pub(super) fn read_password(from_stdin: bool) -> Result<String, PasswordError> {
    if from_stdin {
        let password = read_line(io::stdin().lock())?;
        if let Some(warning) = tidings_common::secret::copy_paste_mistake_warning(&password) {
            let line = format!("tidings: warning: the password: {warning}");
            tidings_common::stderr::print_lines(tracing::Level::WARN, &line);
        }
        return Ok(password);
    }
    if !io::stdin().is_terminal() {
        return Err(PasswordError::NoTerminal);
    }
    let terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let password = prompt_without_echo(&terminal, "Password: ")?;
    if prompt_without_echo(&terminal, "Again: ")? == password {
        Ok(password)
    } else {
        Err(PasswordError::ConfirmationMismatch)
    }
}

fn prompt_without_echo(mut terminal: &File, prompt: &str) -> Result<String, PasswordError> {
    let _echo_guard = NoEchoGuard::new(terminal)?;
    terminal.write_all(prompt.as_bytes())?;
    let password = read_line(io::BufReader::new(terminal));
    terminal.write_all(b"\n")?;
    password
}

/// Reads one line, without its line ending.
fn read_line(input: impl BufRead) -> Result<String, PasswordError> {
    let mut bytes = Vec::new();
    let mut input = input.take(MAX_PASSWORD_BYTES + 3);
    // Read byte by byte: with signals disabled, Ctrl-C also terminates the line.
    loop {
        let mut byte = [0];
        if input.read(&mut byte)? == 0 || byte[0] == b'\n' {
            break;
        }
        if byte[0] == CTRL_C_BYTE {
            return Err(PasswordError::Interrupted);
        }
        bytes.push(byte[0]);
    }
    // In big-endian UTF-16, the line feed's leading zero byte has already been read.
    if bytes.starts_with(&[0xfe, 0xff]) && bytes.len() % 2 == 1 {
        bytes.pop();
    }
    // Whitespace may be part of a password, so strip only the line ending.
    let text = tidings_common::text_file::decode(&bytes);
    match text
        .as_deref()
        .map(|text| text.strip_suffix('\r').unwrap_or(text))
    {
        _ if bytes.strip_suffix(b"\r").unwrap_or(&bytes).len() as u64 > MAX_PASSWORD_BYTES => {
            Err(PasswordError::TooLong)
        }
        Ok("") => Err(PasswordError::EmptyInput),
        Ok(password) => Ok(password.to_owned()),
        Err(_) => Err(PasswordError::NotUtf8),
    }
}

/// Disables terminal echo until dropped.
///
/// Ctrl-C would otherwise kill the process and leave the shell without echo. It is therefore
/// remapped to end the line, and reported as `PasswordError::Interrupted`.
struct NoEchoGuard<'t> {
    terminal: &'t File,
    original_termios: Termios,
}

impl<'t> NoEchoGuard<'t> {
    fn new(terminal: &'t File) -> io::Result<Self> {
        let original_termios = tcgetattr(terminal.as_fd())?;
        let mut silent = original_termios.clone();
        silent
            .local_modes
            .remove(LocalModes::ECHO | LocalModes::ISIG);
        silent.special_codes[SpecialCodeIndex::VEOL] = CTRL_C_BYTE;
        tcsetattr(terminal.as_fd(), OptionalActions::Flush, &silent)?;
        Ok(Self {
            terminal,
            original_termios,
        })
    }
}

impl Drop for NoEchoGuard<'_> {
    fn drop(&mut self) {
        // Fails only if the terminal is gone.
        let _ = tcsetattr(
            self.terminal.as_fd(),
            OptionalActions::Flush,
            &self.original_termios,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_first_line_only() {
        for (input, password) in [
            ("secret\nmore\n", "secret"),
            ("secret", "secret"),
            ("secret\r\n", "secret"),
            (" spaces stay \n", " spaces stay "),
            ("påsswörd\n", "påsswörd"),
        ] {
            assert_eq!(read_line(input.as_bytes()).unwrap(), password);
        }
        assert_eq!(read_line("x".repeat(4096).as_bytes()).unwrap().len(), 4096);
    }

    #[test]
    fn invalid_input_yields_specific_errors() {
        assert!(matches!(
            read_line(&b"\n"[..]),
            Err(PasswordError::EmptyInput)
        ));
        assert!(matches!(
            read_line(&b""[..]),
            Err(PasswordError::EmptyInput)
        ));
        assert!(matches!(
            read_line(&b"\xff\n"[..]),
            Err(PasswordError::NotUtf8)
        ));
        assert!(matches!(
            read_line(&b"ab\x03"[..]),
            Err(PasswordError::Interrupted)
        ));
        let long = "x".repeat(5000);
        assert!(matches!(
            read_line(long.as_bytes()),
            Err(PasswordError::TooLong)
        ));
    }

    #[test]
    fn byte_order_mark_is_stripped() {
        for input in [
            &b"\xef\xbb\xbfab\r\n"[..],
            b"\xff\xfea\0b\0\r\0\n\0",
            b"\xfe\xff\0a\0b\0\r\0\n",
        ] {
            assert_eq!(read_line(input).unwrap(), "ab");
        }
        assert!(matches!(
            read_line(&b"\xef\xbb\xbf\n"[..]),
            Err(PasswordError::EmptyInput)
        ));
    }
}
