//! Classifies the driver's errors as `MongoError`s.

use mongodb::error::{Error, ErrorKind, WriteFailure};
use tidings_util::tls_error;

use super::error::{ErrorDetail, MongoError};
use super::error_text::{shorten, summarize_topology};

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
            message: tls_error::clarify(describe_error(&error)),
            code: server_error_code(&error),
        })
    }
}

fn describe_error(error: &Error) -> String {
    match &*error.kind {
        // The parser's message may quote a private key.
        ErrorKind::InvalidTlsConfig { .. } => {
            "cannot use tlsCAFile or tlsCertificateKeyFile; run `tidings check` for details".into()
        }
        ErrorKind::ServerSelection { message, .. } => summarize_topology(message),
        kind => shorten(&kind.to_string()),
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
