//! MongoDB in a program that is built without its driver: the names that the daemon uses, with
//! nothing behind them. No [`Mongo`] can be opened, so none of its methods is ever called.

// All of it is explained and named where it does something.
#![expect(missing_docs, clippy::should_implement_trait)]

mod asked;
mod error;
#[expect(dead_code)]
mod figures;
#[expect(dead_code)]
mod health;

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;

use crate::BoxFuture;

pub use types::{
    About, Change, ChangesError, Find, FindError, FindValue, Index, LEASES, LeaseKeep, LeaseRow,
    MongoConfig, READING_CHANGES, ReadError, SessionChange, Step, Watch, WatchError,
};
pub use error::MongoError;
pub use metrics::MongoFigures;
pub use health::MongoHealth;

use session::{Glimpse, SessionFormat, StoredSession};

pub mod session {
    mod form;

    pub use format::{
        DocumentId, FieldPath, FormError, Glimpse, Malformed, SessionFormat, StoredSession,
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

const WHY: UriError = "this program was built without MongoDB (cargo's feature `mongodb`)";

pub const MISSING: Option<UriError> = Some(WHY);

pub fn read_uri(_: &str) -> Result<Option<String>, UriError> {
    // Whatever it says, there is only one thing to be told.
    Ok(None)
}

pub fn tls_files(_: &str) -> [Option<std::path::PathBuf>; 2] {
    [None, None]
}

pub fn uri_warnings(_: &str) -> Vec<String> {
    Vec::new()
}

/// There is no value of it.
#[derive(Clone, Debug, PartialEq, Deserialize)]
enum Never {}

type Reply<T, E = MongoError> = BoxFuture<'static, Result<T, E>>;

/// Types without values, and what could be done with one.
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
        fn about(&self) -> Reply<About>;
        fn changes(&self, _: &Watch, _: Option<Token>, _: u32) -> Reply<Changes, ChangesError>;
        fn claim_lease(&self, _: &str, _: (i64, i64), _: &str) -> Reply<Option<LeaseRow>>;
        fn close(self) -> BoxFuture<'static, ()>;
        fn database_name(&self) -> &str;
        fn figures(&self) -> MongoFigures;
        fn find(&self, _: &str, _: &Find) -> Reply<Vec<String>, FindError>;
        fn has_field(&self, _: &str, _: &str, _: &[&str]) -> Reply<bool>;
        fn health(&self) -> MongoHealth;
        fn indexes(&self, _: &str) -> Reply<Vec<Index>>;
        fn is_lagging(&self) -> bool;
        fn keep_lease(&self, _: &str, _: LeaseKeep) -> Reply<bool>;
        fn lease(&self, _: &str) -> Reply<LeaseRow>;
        fn make_index(&self, _: &str, _: &Index) -> Reply<()>;
        fn may_read(&self, _: &str) -> Reply<()>;
        fn migrated(&self) -> Reply<i64>;
        fn rights(&self) -> Reply<Rights>;
        fn set_migrated(&self, _: i64, _: &str) -> Reply<()>;
        fn texts(&self, _: &str, _: &Find, _: &str) -> Reply<Vec<String>, FindError>;
        fn timeout(&self) -> Duration;
        fn trouble(&self, _: &str, _: &str) -> ();
        fn watch_health(&self) -> BoxFuture<'static, ()>;
    }

    impl Changes {
        fn next(&mut self) -> Reply<Step, ChangesError>;
    }

    impl Rights {
        fn allow(&self, _: &str, _: &str, _: &str) -> bool;
        fn is_known(&self) -> bool;
    }

    impl Row {
        fn json(&self, _: &[String]) -> Option<String>;
        fn text(&self, _: &str) -> Option<String>;
    }

    impl Token {
        fn text(&self) -> String;
        fn unix_seconds(&self) -> Option<u32>;
    }

    impl MongoSessions {
        fn new(_: Mongo, _: &str, _: SessionFormat) -> MongoSessions;
        fn format(&self) -> &SessionFormat;
        fn many(&self, _: Vec<String>) -> Reply<HashMap<String, Glimpse>>;
        fn mongo(&self) -> &Mongo;
        fn one(&self, _: &str) -> Reply<Option<StoredSession>, ReadError>;
        fn watch(&self, _: Option<Token>) -> Reply<SessionStream, WatchError>;
    }

    impl SessionStream {
        fn next(&mut self) -> Reply<Option<SessionChange>, WatchError>;
        fn token(&self) -> Option<Token>;
    }
}

impl Mongo {
    pub fn open(_: MongoConfig) -> Result<Mongo, UriError> {
        Err(WHY)
    }
}
