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
    json_lines::{append_json_lines, read_json_lines},
    ledger::{HoldingsSnapshot, MAX_POSITION_LAG_MS},
};

#[derive(Debug)]
pub(super) struct HoldingsLog {
    path: PathBuf,
    /// Latest positions reported since startup.
    latest_holdings: Option<HoldingsSnapshot>,
    /// Time of the last position change.
    last_changed_at_ms: u64,
    /// Time at which a complete snapshot was last written.
    last_full_snapshot_at_ms: u64,
}

impl HoldingsLog {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            path: dir.join(format!("positions-{account}.all")),
            latest_holdings: None,
            last_changed_at_ms: 0,
            last_full_snapshot_at_ms: 0,
        }
    }

    /// Appends the positions that changed. All positions are written at startup, and again once
    /// `MAX_POSITION_LAG_MS` has passed without a change. Until then, a stock split cannot be told
    /// from a position that lags behind a trade.
    pub(super) fn record_positions(
        &mut self,
        positions: &[Position],
        reported_at: u64,
    ) -> io::Result<()> {
        let mut shares_by_symbol: BTreeMap<String, Decimal> = BTreeMap::new();
        for position in positions.iter().filter(|it| it.instrument.is_tradable()) {
            *shares_by_symbol.entry(position.symbol.clone()).or_default() += position.quantity;
        }
        let now = HoldingsSnapshot {
            reported_at,
            lists_all_positions: true,
            shares_by_symbol,
        };
        let changes = self
            .latest_holdings
            .as_ref()
            .map(|before| now.changes_since(before));
        if changes
            .as_ref()
            .is_none_or(|it| !it.shares_by_symbol.is_empty())
        {
            self.last_changed_at_ms = reported_at;
        }
        let is_settled =
            self.last_full_snapshot_at_ms > self.last_changed_at_ms + MAX_POSITION_LAG_MS;
        let is_due =
            !is_settled && reported_at > self.last_full_snapshot_at_ms + MAX_POSITION_LAG_MS;
        match changes.filter(|_| !is_due) {
            None => {
                append_json_lines(&self.path, [&now])?;
                self.last_full_snapshot_at_ms = reported_at;
            }
            Some(changes) if changes.shares_by_symbol.is_empty() => {}
            Some(changes) => append_json_lines(&self.path, [&changes])?,
        }
        self.latest_holdings = Some(now);
        Ok(())
    }

    /// Returns a closure that reads all records, so that reading does not hold this log's lock.
    pub(super) fn make_history_reader(
        &self,
    ) -> impl FnOnce() -> io::Result<Vec<HoldingsSnapshot>> + use<> {
        let (path, latest) = (self.path.clone(), self.latest_holdings.clone());
        move || {
            let mut all = Vec::from_iter(latest);
            read_json_lines(&path, |holdings| all.push(holdings))?;
            all.sort_by_key(|holdings| holdings.reported_at);
            Ok(all)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_positions_are_stored_again_after_broker_lag() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = HoldingsLog::new(dir.path(), "ann");
        for minute in 1..60 {
            log.record_positions(&[], minute * 60_000).unwrap();
        }
        let stored = HoldingsLog::new(dir.path(), "ann").make_history_reader()().unwrap();
        let minutes: Vec<u64> = stored.iter().map(|it| it.reported_at / 60_000).collect();
        assert_eq!(minutes, [1, 4]);
    }
}
