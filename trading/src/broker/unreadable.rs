//! Keeps the rows of a broker's lists that could not be read, for the log and the API.

use std::fmt;

use parking_lot::Mutex;
use tidings_common::log_line::escape_truncated;
use tidings_trading_common::timestamp::now_ms;

/// Maximum number of rows of each kind that an account keeps.
const MAX_ROWS_PER_KIND: usize = 100;
/// Maximum size of a row's label, and of its error.
const MAX_TEXT_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowKind {
    Order,
    Position,
    /// A fill, a fee or a transfer.
    Transaction,
}

#[derive(Clone, Debug)]
pub(crate) struct UnreadableRow {
    pub(crate) kind: RowKind,
    /// The symbol of a position, or else the broker's id.
    pub(crate) label: Option<String>,
    error: String,
    /// When the broker last listed the row, in Unix ms. Not compared.
    pub(crate) listed_at: u64,
}

/// The unreadable rows of one account: its current positions, and its latest orders and transactions.
#[derive(Debug, Default)]
pub(crate) struct UnreadableRows(Mutex<Vec<UnreadableRow>>);

impl UnreadableRow {
    pub(crate) fn new(kind: RowKind, label: Option<String>, error: &impl fmt::Display) -> Self {
        let shorten = |text: String| escape_truncated(&text, MAX_TEXT_BYTES).into_owned();
        Self {
            kind,
            label: label.map(shorten),
            error: shorten(error.to_string()),
            listed_at: now_ms(),
        }
    }
}

impl PartialEq for UnreadableRow {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, &self.label, &self.error) == (other.kind, &other.label, &other.error)
    }
}

impl fmt::Display for UnreadableRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            RowKind::Order => "order",
            RowKind::Position => "position",
            RowKind::Transaction => "transaction",
        };
        let label = self.label.as_deref().unwrap_or("without an id");
        write!(f, "cannot read the broker's {kind} {label}: {}", self.error)
    }
}

impl UnreadableRows {
    /// Records the unreadable rows of one list. A list of positions must be complete, because it
    /// replaces the last one.
    pub(super) fn record(&self, kind: RowKind, new: Vec<UnreadableRow>) {
        let mut rows = self.0.lock();
        let mut same_kind: Vec<_> = rows.extract_if(.., |row| row.kind == kind).collect();
        same_kind.retain(|row| kind != RowKind::Position && !new.contains(row));
        same_kind.extend(new);
        let excess = same_kind.len().saturating_sub(MAX_ROWS_PER_KIND);
        rows.extend(same_kind.into_iter().skip(excess));
    }

    pub(crate) fn to_vec(&self) -> Vec<UnreadableRow> {
        self.0.lock().clone()
    }
}
