//! Uniform access to all tables by name, whatever their storage. Used by backup, restore and
//! upgrades.

use super::{kinds::TableKind, meta, trees::StoreTables};
use crate::error::StoreError;
use crate::journal::RowWrite;
use crate::journal::index::{ENTRIES_TABLE_ID, STATE_TABLE_ID};

/// A key and its value.
pub(crate) type Row = (Vec<u8>, Vec<u8>);

/// Any table, grouped by where it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TableName {
    Persisted(TableKind),
    /// A table of the history journal, with its id there.
    History(u8),
    /// The table whose only row is the format version.
    FormatVersion,
}

impl TableName {
    /// All tables, in backup order.
    pub(crate) const ALL: [Self; 14] = [
        Self::Persisted(TableKind::Session),
        Self::Persisted(TableKind::Revocation),
        Self::Persisted(TableKind::MongoSession),
        Self::Persisted(TableKind::User),
        Self::Persisted(TableKind::ApiKey),
        Self::Persisted(TableKind::Counter),
        Self::History(ENTRIES_TABLE_ID),
        Self::History(STATE_TABLE_ID),
        Self::Persisted(TableKind::Metadata),
        Self::FormatVersion,
        Self::Persisted(TableKind::Admin),
        Self::Persisted(TableKind::ConnectionRecord),
        Self::Persisted(TableKind::CookieSecret),
        Self::Persisted(TableKind::AccountVersion),
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Persisted(kind) => kind.name(),
            Self::History(ENTRIES_TABLE_ID) => "log",
            Self::History(_) => "log_state",
            Self::FormatVersion => "store",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|table| table.name() == name)
    }
}

impl StoreTables {
    /// Returns the value of a row of any table.
    pub(crate) fn get_raw_row(
        &self,
        name: TableName,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(match name {
            TableName::Persisted(kind) => self.table(kind).get(key).map(<[u8]>::to_vec),
            TableName::History(table) => self.get_history_value(table, key)?,
            TableName::FormatVersion => {
                (key == meta::FORMAT_VERSION_KEY).then(meta::encode_format_version_row)
            }
        })
    }

    /// Returns the rows of any table after the key `after`, in key order.
    pub(crate) fn raw_rows_after_key<'a>(
        &'a self,
        name: TableName,
        after: Option<&[u8]>,
    ) -> Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a> {
        match name {
            TableName::Persisted(kind) => {
                let rows = self.table(kind).rows_after_key(after);
                Box::new(rows.map(|(key, value)| Ok((key.to_vec(), value.to_vec()))))
            }
            TableName::History(table) => {
                let mut after = after.map(<[u8]>::to_vec);
                Box::new(std::iter::from_fn(move || {
                    let row = self.next_history_row(table, after.as_deref());
                    after = row.as_ref()?.as_ref().ok().map(|(key, _)| key.clone());
                    row
                }))
            }
            TableName::FormatVersion => {
                let row = (
                    meta::FORMAT_VERSION_KEY.to_vec(),
                    meta::encode_format_version_row(),
                );
                Box::new(after.is_none().then_some(Ok(row)).into_iter())
            }
        }
    }

    /// Writes a row of any table, or removes it if `value` is `None`.
    pub(crate) fn set_raw_row(
        &mut self,
        name: TableName,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        match name {
            TableName::Persisted(kind) => self.write_row(kind, key, value),
            TableName::History(table_id) => {
                self.write_history(&[RowWrite::new(table_id, key, value)], &[], &[])?
            }
            // Every store writes its own format version.
            TableName::FormatVersion => {}
        }
        Ok(())
    }
}
