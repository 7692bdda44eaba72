//! The log of an account's positions in US stocks, `positions-NAME.all`. The ledger compares it with
//! the trades, to notice shares whose cost it does not know.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use rust_decimal::Decimal;

use crate::{broker::Position, files, ledger::Holdings};

#[derive(Debug)]
pub(super) struct HoldingsLog {
    path: PathBuf,
    /// The latest that the broker has reported in this run.
    latest: Option<Holdings>,
}

impl HoldingsLog {
    pub(super) fn new(folder: &Path, account: &str) -> Self {
        Self {
            path: folder.join(format!("positions-{account}.all")),
            latest: None,
        }
    }

    /// Appends all positions if they are the first of this run, and else those that have changed.
    pub(super) fn record(&mut self, positions: &[Position], at: u64) -> io::Result<()> {
        let mut shares: BTreeMap<String, Decimal> = BTreeMap::new();
        for position in positions.iter().filter(|it| it.instrument.is_tradable()) {
            *shares.entry(position.symbol.clone()).or_default() += position.quantity;
        }
        let now = Holdings {
            at,
            is_complete: true,
            shares,
        };
        match self.latest.as_ref().map(|before| now.changes_since(before)) {
            None => files::append_lines(&self.path, [&now])?,
            Some(changes) if changes.shares.is_empty() => {}
            Some(changes) => files::append_lines(&self.path, [&changes])?,
        }
        self.latest = Some(now);
        Ok(())
    }

    /// Returns a function that reads all records, so that it can run without this log's lock.
    pub(super) fn reader(&self) -> impl FnOnce() -> io::Result<Vec<Holdings>> + use<> {
        let (path, latest) = (self.path.clone(), self.latest.clone());
        move || {
            let mut all = Vec::from_iter(latest);
            files::read_lines(&path, |holdings| all.push(holdings))?;
            all.sort_by_key(|holdings| holdings.at);
            Ok(all)
        }
    }
}
