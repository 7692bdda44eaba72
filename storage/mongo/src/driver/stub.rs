//! Stub of the MongoDB API for builds without the driver.
//!
//! The stub declares the names that the daemon uses. No [`Mongo`] can be opened, so none of its
//! methods is ever called.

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
use tidings_storage::BoxFuture;

pub use error::MongoError;
pub use health::MongoHealth;
pub use metrics::MongoMetrics;
pub use types::{
    ChangeEvent, ChangeReadOutcome, ChangeStreamError, FieldValue, FindError, FindQuery, Index,
    LEASES_COLLECTION, LeaseDocument, LeaseUpdate, MongoConfig, MongoSessionError,
    READ_CHANGES_OPERATION_NAME, ServerInfo, SessionChange, SessionWatchError, WatchSpec,
};

use session::{MalformedSession, SessionFormat, SessionSummary, StoredSession};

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

pub fn tls_file_paths(_: &str) -> [Option<std::path::PathBuf>; 2] {
    [None, None]
}

pub fn uri_warnings(_: &str) -> Vec<String> {
    Vec::new()
}

/// An uninhabited type.
#[derive(Clone, Debug, PartialEq, Deserialize)]
enum Never {}

type MongoFuture<T, E = MongoError> = BoxFuture<'static, Result<T, E>>;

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
        fn server_info(&self) -> MongoFuture<ServerInfo>;
        fn open_change_stream(&self, _: &WatchSpec, _: Option<ResumePoint>, _: u32) -> MongoFuture<ChangeReader, ChangeStreamError>;
        fn claim_lease(&self, _: &str, _: (i64, i64), _: &str) -> MongoFuture<Option<LeaseDocument>>;
        fn close(self) -> BoxFuture<'static, ()>;
        fn database_name(&self) -> &str;
        fn metrics(&self) -> MongoMetrics;
        fn find(&self, _: &str, _: &FindQuery) -> MongoFuture<Vec<String>, FindError>;
        fn any_recent_document_has_field(&self, _: &str, _: &str, _: &[&str]) -> MongoFuture<bool>;
        fn health(&self) -> MongoHealth;
        fn list_indexes(&self, _: &str) -> MongoFuture<Vec<Index>>;
        fn is_majority_lagging(&self) -> bool;
        fn renew_lease(&self, _: &str, _: LeaseUpdate) -> MongoFuture<bool>;
        fn save_start_position(&self, _: &str, _: &ResumePoint) -> MongoFuture<()>;
        fn read_lease(&self, _: &str) -> MongoFuture<LeaseDocument>;
        fn create_index(&self, _: &str, _: &Index) -> MongoFuture<()>;
        fn check_collection_readable(&self, _: &str) -> MongoFuture<()>;
        fn has_collection(&self, _: &str) -> MongoFuture<bool>;
        fn schema_version(&self) -> MongoFuture<i64>;
        fn privileges(&self) -> MongoFuture<Privileges>;
        fn set_schema_version(&self, _: i64, _: &str) -> MongoFuture<()>;
        fn find_distinct_strings(&self, _: &str, _: &FindQuery, _: &str) -> MongoFuture<Vec<String>, FindError>;
        fn timeout(&self) -> Duration;
        fn timeout_with_queue(&self) -> Duration;
        fn record_failure(&self, _: &str, _: &str) -> ();
        fn run_health_pings(&self) -> BoxFuture<'static, ()>;
    }

    impl ChangeReader {
        fn start_position(&self) -> Option<ResumePoint>;
        fn next(&mut self) -> MongoFuture<ChangeReadOutcome, ChangeStreamError>;
    }

    impl Privileges {
        fn allows(&self, _: &str, _: &str, _: &str) -> bool;
        fn are_reported(&self) -> bool;
    }

    impl ChangedDocument {
        fn matches(&self, _: &[(String, FieldValue)]) -> bool;
        fn size_bytes(&self) -> usize;
        fn to_json(&self, _: &[String]) -> Option<String>;
        fn field_as_string(&self, _: &str) -> Option<String>;
    }

    impl ResumePoint {
        fn token_string(&self) -> String;
        fn unix_seconds(&self) -> Option<u32>;
    }

    impl MongoSessions {
        fn new(_: Mongo, _: &str, _: SessionFormat) -> MongoSessions;
        fn format(&self) -> &SessionFormat;
        fn read_summaries(&self, _: Vec<String>) -> MongoFuture<HashMap<String, SessionSummary>>;
        fn mongo(&self) -> &Mongo;
        fn read_session(&self, _: &str) -> MongoFuture<Option<StoredSession>, MongoSessionError>;
        fn is_empty(&self) -> MongoFuture<bool>;
        fn sample(&self) -> MongoFuture<Vec<Result<StoredSession, MalformedSession>>>;
        fn watch(&self, _: Option<ResumePoint>) -> MongoFuture<SessionStream, SessionWatchError>;
    }

    impl SessionStream {
        fn next(&mut self) -> MongoFuture<Option<SessionChange>, SessionWatchError>;
        fn resume_point(&self) -> Option<ResumePoint>;
    }
}

impl Mongo {
    pub fn open(_: MongoConfig) -> Result<Mongo, UriError> {
        Err(NO_DRIVER)
    }
}
