//! PURE: validates a connection string, without DNS lookups or connections.

use std::path::PathBuf;

use mongodb::error::ErrorKind;
use mongodb::options::{ConnectionString, Tls};

use super::uri_options::{SanitizedUri, sanitize_uri};

/// Error in a connection string. Messages never quote the string, as it may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UriError {
    /// The string is malformed, or has a rejected or invalid option.
    #[error("{0}")]
    Malformed(String),
    /// Neither the connection string nor the configuration names a database.
    #[error(
        "no database is named; set mongodb.database or add it after the hosts (Node's driver \
         defaults to /test)"
    )]
    NoDatabase,
}

/// Validates a connection string, and returns the database that it names, if any.
pub fn parse_uri(uri: &str) -> Result<Option<String>, UriError> {
    let parsed = ConnectionString::parse(sanitize_uri(uri)?.uri.as_str()).map_err(|error| {
        let detail = match *error.kind {
            ErrorKind::InvalidArgument { message, .. } => message,
            other => other.to_string(),
        };
        UriError::Malformed(redact_credentials(uri, detail))
    })?;
    Ok(parsed.default_database)
}

/// Returns the files named by `tlsCAFile` and `tlsCertificateKeyFile`.
pub fn tls_file_paths(uri: &str) -> [Option<PathBuf>; 2] {
    let parse = |sanitized: SanitizedUri| ConnectionString::parse(sanitized.uri.as_str()).ok();
    match sanitize_uri(uri).ok().and_then(parse).and_then(|it| it.tls) {
        Some(Tls::Enabled(options)) => [options.ca_file_path, options.cert_key_file_path],
        _ => [None, None],
    }
}

/// Describes the options of a connection string that are ignored or changed.
pub fn uri_warnings(uri: &str) -> Vec<String> {
    sanitize_uri(uri).map(|it| it.warnings).unwrap_or_default()
}

/// Returns the driver's error message, or a generic one if it quotes the credentials.
fn redact_credentials(uri: &str, detail: String) -> String {
    let user_info = uri.split_once("://").map_or(uri, |(_, rest)| rest);
    let user_info = user_info.rsplit_once('@').map_or("", |(user, _)| user);
    let mut secrets = user_info.split(':').filter(|part| part.len() > 1);
    match secrets.any(|part| detail.contains(part)) {
        true => "the connection string is malformed".to_owned(),
        false => detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_uri_returns_database_name() {
        for (uri, database) in [
            ("mongodb://localhost/app", Some("app")),
            (
                "mongodb://u:p%40@db-1:27017,db-2/app?replicaSet=rs0",
                Some("app"),
            ),
            ("mongodb+srv://u:p@cluster.example/app", Some("app")),
            ("mongodb://localhost", None),
            ("mongodb://localhost/?tls=true", None),
        ] {
            assert_eq!(parse_uri(uri).unwrap().as_deref(), database, "{uri}");
        }
    }

    #[test]
    fn errors_never_leak_password() {
        for uri in [
            "",
            "localhost",
            "postgres://user:hunter2@localhost/app",
            "mongodb://user:hunter2@localhost:notaport/app",
            "mongodb://user:hunter2@local/host@db/app",
            "mongodb://user:1?hunter2=1@localhost/app",
            "mongodb://user:a@b?hunter2=1@localhost/app",
            "mongodb://user:hun%ter2@localhost/app",
            "mongodb://user:hunter2:hunter2@localhost/app",
            "mongodb+srv://user:hunter2@localhost:27017/app",
            "mongodb://user:hunter2@localhost/app?maxPoolSize=many",
        ] {
            let error = parse_uri(uri).expect_err(uri).to_string();
            assert!(!error.is_empty(), "{uri}");
            assert!(
                !error.contains("hunter2") && !error.contains("ter2"),
                "{error}"
            );
        }
    }
}
