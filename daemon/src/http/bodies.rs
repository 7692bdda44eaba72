//! PURE: JSON bodies that the node writes and the command line reads.
//!
//! The node may run an earlier or later release than the command line. Reading therefore ignores
//! unknown fields and fills in missing ones, and states are strings. Sections that no command uses
//! are not deserialized. A body without a reader in this program is declared next to its route.

pub(crate) mod cluster;
pub(crate) mod health;
pub(crate) mod rebalance;
pub(crate) mod slots;

use serde::{Deserialize, Serialize};

/// The body of an error response.
#[derive(Serialize, Deserialize)]
pub(crate) struct ErrorBody {
    pub(crate) error: ErrorDetail,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ErrorDetail {
    /// Machine-readable error code.
    pub(crate) code: String,
    /// Human-readable description.
    pub(crate) message: String,
}

/// A poll for the activity of the cluster.
#[derive(Serialize)]
pub(crate) struct TailRequest<'a> {
    pub(crate) user: Option<&'a str>,
    pub(crate) room: Option<&'a str>,
    pub(crate) payloads: bool,
    /// The watch to continue, from the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) watch: Option<String>,
}

/// The lines since the previous poll. A reader that prints them whole keeps them as JSON values.
#[derive(Serialize, Deserialize)]
pub(crate) struct TailBody<L> {
    pub(crate) watch: String,
    pub(crate) lines: Vec<L>,
}

impl ErrorBody {
    pub(crate) fn new(code: &str, message: &str) -> Self {
        let (code, message) = (code.to_owned(), message.to_owned());
        Self {
            error: ErrorDetail { code, message },
        }
    }
}
