//! Every table by name, wherever its rows are: so a backup reads them.

use super::{kinds::Kind, meta, trees::Trees};
use crate::error::StoreError;
use crate::journal::Write;
use crate::journal::index::{ENTRIES, STATE};

/// A key and its value.
pub(crate) type Row = (Vec<u8>, Vec<u8>);

/// A table, by what holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableName {
    Persisted(Kind),
    /// It is of the history, and has this number there.
    History(u8),
    /// It has one row, the format.
    Format,
}

impl TableName {
    /// In the order in which a backup has them.
    pub(crate) const ALL: [Self; 14] = [
        Self::Persisted(Kind::Session),
        Self::Persisted(Kind::Revocation),
        Self::Persisted(Kind::Shared),
        Self::Persisted(Kind::User),
        Self::Persisted(Kind::Key),
        Self::Persisted(Kind::Counter),
        Self::History(ENTRIES),
        Self::History(STATE),
        Self::Persisted(Kind::Meta),
        Self::Format,
        Self::Persisted(Kind::Admin),
        Self::Persisted(Kind::Stay),
        Self::Persisted(Kind::Secret),
        Self::Persisted(Kind::Version),
    ];

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Persisted(kind) => kind.name(),
            Self::History(ENTRIES) => "log",
            Self::History(_) => "log_state",
            Self::Format => "store",
        }
    }

    /// The table of this name.
    pub(crate) fn of(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|name| name.text() == text)
    }
}

impl Trees {
    /// The value of a row of any table.
    pub(crate) fn value(&self, name: TableName, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(match name {
            TableName::Persisted(kind) => self.table(kind).get(key).map(<[u8]>::to_vec),
            TableName::History(table) => self.stored(table, key)?,
            TableName::Format => (key == meta::FORMAT_KEY).then(meta::today),
        })
    }

    /// The rows of any table in the order of their keys, those after `after`.
    pub(crate) fn after<'a>(
        &'a self,
        name: TableName,
        after: Option<&[u8]>,
    ) -> Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a> {
        match name {
            TableName::Persisted(kind) => {
                let rows = self.table(kind).after(after);
                Box::new(rows.map(|(key, value)| Ok((key.to_vec(), value.to_vec()))))
            }
            TableName::History(table) => {
                let mut after = after.map(<[u8]>::to_vec);
                Box::new(std::iter::from_fn(move || {
                    let row = self.next_stored(table, after.as_deref());
                    after = row.as_ref()?.as_ref().ok().map(|(key, _)| key.clone());
                    row
                }))
            }
            TableName::Format => {
                let row = (meta::FORMAT_KEY.to_vec(), meta::today());
                Box::new(after.is_none().then_some(Ok(row)).into_iter())
            }
        }
    }

    /// Writes a row of any table; without a value it is removed.
    pub(crate) fn set(
        &mut self,
        name: TableName,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        match name {
            TableName::Persisted(kind) => self.write(kind, key, value),
            TableName::History(table) => self.write_history(&[Write { table, key, value }])?,
            // Each store has its own.
            TableName::Format => {}
        }
        Ok(())
    }
}
