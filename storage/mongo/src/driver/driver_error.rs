//! Classifies the driver's errors as `MongoError`s.

use mongodb::error::{Error, ErrorKind, WriteFailure};

use super::error::{ErrorDetail, MongoError};

/// Error codes of a server that is shutting down or starting up.
const SERVER_RESTARTING_ERROR_CODES: [i32; 5] = [91, 189, 11600, 11602, 13436];

/// Error codes of a server that is not, or no longer, the primary.
const NOT_PRIMARY_ERROR_CODES: [i32; 3] = [10058, 10107, 13435];

/// Error codes for missing privileges and failed authentication.
const UNAUTHORIZED_CODES: [i32; 2] = [13, 18];

/// Error code of a unique index violation.
const DUPLICATE_KEY_CODE: i32 = 11000;

impl From<Error> for MongoError {
    fn from(error: Error) -> Self {
        let variant = match (&*error.kind, server_error_code(&error)) {
            (_, Some(code)) if UNAUTHORIZED_CODES.contains(&code) => Self::AccessDenied,
            (_, Some(code)) if SERVER_RESTARTING_ERROR_CODES.contains(&code) => Self::Unreachable,
            (_, Some(code)) if NOT_PRIMARY_ERROR_CODES.contains(&code) => Self::Unreachable,
            (_, Some(DUPLICATE_KEY_CODE)) => Self::DuplicateKey,
            (ErrorKind::Authentication { .. }, _) => Self::AccessDenied,
            (
                ErrorKind::Io(_)
                | ErrorKind::ServerSelection { .. }
                | ErrorKind::ConnectionPoolCleared { .. }
                | ErrorKind::DnsResolve { .. }
                | ErrorKind::InvalidTlsConfig { .. },
                _,
            ) => Self::Unreachable,
            (ErrorKind::Bson(_), _) => Self::MalformedDocument,
            _ => Self::Failed,
        };
        variant(ErrorDetail {
            message: truncated_error_message(&error),
            code: server_error_code(&error),
        })
    }
}

/// Returns the driver's message, truncated because it may quote whole server responses.
fn truncated_error_message(error: &Error) -> String {
    const MAX_CHARS: usize = 200;
    if matches!(*error.kind, ErrorKind::InvalidTlsConfig { .. }) {
        // The parser's message may quote a private key.
        return "cannot use tlsCAFile or tlsCertificateKeyFile; run `tidings check` for details"
            .into();
    }
    let text = error.kind.to_string();
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn server_error_code(error: &Error) -> Option<i32> {
    match &*error.kind {
        ErrorKind::Command(command) => Some(command.code),
        ErrorKind::Write(WriteFailure::WriteError(write)) => Some(write.code),
        ErrorKind::Write(WriteFailure::WriteConcernError(concern)) => Some(concern.code),
        _ => None,
    }
}
