//! Log of an account's US stock positions (`positions-NAME.all`). The ledger compares it with the
//! trades to detect shares with an unknown cost basis.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use rust_decimal::Decimal;

use crate::{
    broker::Position,
    files,
    ledger::{Holdings, POSITION_LAG_MS},
};

#[derive(Debug)]
pub(super) struct HoldingsLog {
    path: PathBuf,
    /// Latest positions reported since startup.
    latest: Option<Holdings>,
    /// Time of the last position change.
    changed_ms: u64,
    /// Time at which a complete snapshot was last written.
    complete_ms: u64,
}

impl HoldingsLog {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            path: dir.join(format!("positions-{account}.all")),
            latest: None,
            changed_ms: 0,
            complete_ms: 0,
        }
    }

    /// Appends the positions that changed. A complete snapshot is written at startup, and again
    /// once positions can no longer lag behind a trade; until then, a split is indistinguishable
    /// from that lag.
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
        let changes = self.latest.as_ref().map(|before| now.changes_since(before));
        if changes.as_ref().is_none_or(|it| !it.shares.is_empty()) {
            self.changed_ms = at;
        }
        let is_settled = self.complete_ms > self.changed_ms + POSITION_LAG_MS;
        let is_due = !is_settled && at > self.complete_ms + POSITION_LAG_MS;
        match changes.filter(|_| !is_due) {
            None => {
                files::append_lines(&self.path, [&now])?;
                self.complete_ms = at;
            }
            Some(changes) if changes.shares.is_empty() => {}
            Some(changes) => files::append_lines(&self.path, [&changes])?,
        }
        self.latest = Some(now);
        Ok(())
    }

    /// Returns a closure that reads all records, so that reading does not hold this log's lock.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_positions_are_stored_once_more_after_the_lag() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = HoldingsLog::new(dir.path(), "ann");
        for minute in 1..60 {
            log.record(&[], minute * 60_000).unwrap();
        }
        let stored = HoldingsLog::new(dir.path(), "ann").reader()().unwrap();
        let minutes: Vec<u64> = stored.iter().map(|it| it.at / 60_000).collect();
        assert_eq!(minutes, [1, 4]);
    }
}
