//! Stub of the MongoDB API for builds without the driver.
//!
//! It declares the names that the daemon uses. No [`Mongo`] can be opened, so none of its methods
//! is ever called.

// All items are documented in the real implementation.
#![expect(missing_docs, clippy::should_implement_trait)]

mod error;
#[expect(dead_code)]
mod health;
#[expect(dead_code)]
mod metrics;
mod types;

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;

use crate::BoxFuture;

pub use error::MongoError;
pub use health::MongoHealth;
pub use metrics::MongoMetrics;
pub use types::{
    ChangeEvent, ChangeStep, ChangeStreamError, FieldValue, FindError, FindQuery, Index,
    LEASES_COLLECTION, LeaseDocument, LeaseUpdate, MongoConfig, MongoSessionError,
    READ_CHANGES_OPERATION, ServerInfo, SessionChange, SessionWatchError, WatchSpec,
};

use session::{SessionFormat, SessionSummary, StoredSession};

pub mod session {
    mod format;

    pub use format::{
        DocumentIdTemplate, FieldPath, FormatError, MalformedSession, SessionFormat,
        SessionSummary, StoredSession,
    };

    #[derive(Clone, Debug)]
    pub struct Cipher;

    impl Cipher {
        pub fn new(_: impl Into<String>) -> Self {
            Self
        }
    }
}

pub type UriError = &'static str;

const NO_DRIVER: UriError = "this program was built without MongoDB (cargo's feature `mongodb`)";

pub const UNAVAILABLE_REASON: Option<UriError> = Some(NO_DRIVER);

pub fn parse_uri(_: &str) -> Result<Option<String>, UriError> {
    // Accept any URI: the only error worth reporting is the missing driver.
    Ok(None)
}

pub fn tls_files(_: &str) -> [Option<std::path::PathBuf>; 2] {
    [None, None]
}

pub fn uri_warnings(_: &str) -> Vec<String> {
    Vec::new()
}

/// An uninhabited type.
#[derive(Clone, Debug, PartialEq, Deserialize)]
enum Never {}

type Reply<T, E = MongoError> = BoxFuture<'static, Result<T, E>>;

/// Declares uninhabited types with unreachable methods.
macro_rules! never {
    ($(impl $of:ident { $(fn $does:ident $with:tt -> $gives:ty;)* })*) => {$(
        #[derive(Clone, Debug, PartialEq, Deserialize)]
        pub struct $of(Never);

        impl $of {
            $(pub fn $does $with -> $gives {
                unreachable!("no MongoDB was opened")
            })*
        }
    )*};
}

never! {
    impl Mongo {
        fn server_info(&self) -> Reply<ServerInfo>;
        fn open_change_stream(&self, _: &WatchSpec, _: Option<ResumePoint>, _: u32) -> Reply<ChangeReader, ChangeStreamError>;
        fn claim_lease(&self, _: &str, _: (i64, i64), _: &str) -> Reply<Option<LeaseDocument>>;
        fn close(self) -> BoxFuture<'static, ()>;
        fn database_name(&self) -> &str;
        fn metrics(&self) -> MongoMetrics;
        fn find(&self, _: &str, _: &FindQuery) -> Reply<Vec<String>, FindError>;
        fn has_field(&self, _: &str, _: &str, _: &[&str]) -> Reply<bool>;
        fn health(&self) -> MongoHealth;
        fn indexes(&self, _: &str) -> Reply<Vec<Index>>;
        fn is_lagging(&self) -> bool;
        fn renew_lease(&self, _: &str, _: LeaseUpdate) -> Reply<bool>;
        fn read_lease(&self, _: &str) -> Reply<LeaseDocument>;
        fn create_index(&self, _: &str, _: &Index) -> Reply<()>;
        fn check_readable(&self, _: &str) -> Reply<()>;
        fn schema_version(&self) -> Reply<i64>;
        fn privileges(&self) -> Reply<Privileges>;
        fn set_schema_version(&self, _: i64, _: &str) -> Reply<()>;
        fn find_strings(&self, _: &str, _: &FindQuery, _: &str) -> Reply<Vec<String>, FindError>;
        fn timeout(&self) -> Duration;
        fn record_failure(&self, _: &str, _: &str) -> ();
        fn watch_health(&self) -> BoxFuture<'static, ()>;
    }

    impl ChangeReader {
        fn next(&mut self) -> Reply<ChangeStep, ChangeStreamError>;
    }

    impl Privileges {
        fn allows(&self, _: &str, _: &str, _: &str) -> bool;
        fn is_known(&self) -> bool;
    }

    impl ChangedDocument {
        fn json(&self, _: &[String]) -> Option<String>;
        fn text(&self, _: &str) -> Option<String>;
    }

    impl ResumePoint {
        fn text(&self) -> String;
        fn unix_seconds(&self) -> Option<u32>;
    }

    impl MongoSessions {
        fn new(_: Mongo, _: &str, _: SessionFormat) -> MongoSessions;
        fn format(&self) -> &SessionFormat;
        fn read_summaries(&self, _: Vec<String>) -> Reply<HashMap<String, SessionSummary>>;
        fn mongo(&self) -> &Mongo;
        fn read_session(&self, _: &str) -> Reply<Option<StoredSession>, MongoSessionError>;
        fn watch(&self, _: Option<ResumePoint>) -> Reply<SessionStream, SessionWatchError>;
    }

    impl SessionStream {
        fn next(&mut self) -> Reply<Option<SessionChange>, SessionWatchError>;
        fn token(&self) -> Option<ResumePoint>;
    }
}

impl Mongo {
    pub fn open(_: MongoConfig) -> Result<Mongo, UriError> {
        Err(NO_DRIVER)
    }
}
