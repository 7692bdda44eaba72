//! Builds an account's statement from the journal and the logs of fills, positions and fees.

use std::{io, time::Duration};

use tokio::time::timeout;

use super::{AccountStatus, AccountWorker, lock, now_ms};
use crate::{
    broker::Position,
    ledger::{self, JournalReplay, Ledger, Statement},
};

/// Time that a statement waits for current positions.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(3);

impl AccountWorker {
    /// Records the positions that the broker has just reported.
    pub(super) fn record_positions(&self, positions: &[Position]) {
        // Until the account is confirmed, the positions may be another account's.
        if self.status() != AccountStatus::Confirmed || self.is_closed() {
            return;
        }
        let recorded = lock(&self.holdings).record(positions, now_ms());
        if let Err(error) = recorded {
            self.log(&format!("failed to store positions: {error}"));
        }
    }

    /// Fetches the current positions, which may reveal a split. Failures are ignored.
    pub(crate) async fn refresh_positions(&self) {
        if self.status() == AccountStatus::Confirmed && self.rate_limit_error().is_none() {
            let _ = timeout(POSITIONS_TIMEOUT, self.positions()).await;
        }
    }

    /// Returns all trades with their profits and fees. Blocks on disk reads.
    pub(crate) fn statement(&self) -> io::Result<Statement> {
        let read_holdings = lock(&self.holdings).reader();
        let holdings = read_holdings()?;
        let (mut ledger, known) = (self.ledger_reader()()?, self.known_fees()?);
        ledger::assign_fees(&mut ledger, &known);
        Ok(Statement {
            account: self.name.clone(),
            entries: ledger::compute_entries(ledger.trades, &holdings),
            charges: known.charges,
        })
    }

    /// Returns a closure that reads all trades from disk.
    pub(super) fn ledger_reader(&self) -> impl FnOnce() -> io::Result<Ledger> + use<> {
        let (journal, account) = (self.journal.clone(), self.name.clone());
        let paths = self.fill_paths.clone();
        move || {
            let mut snapshot = journal.snapshot()?;
            let mut replay = JournalReplay::default();
            snapshot.scan(&account, |record| replay.count(&record))?;
            snapshot.scan(&account, |record| replay.apply(record))?;
            let mut ledger = replay.finish();
            let mut fills = ledger::OwnFills::default();
            paths.read_fills(|fill| fills.add(&ledger, &fill))?;
            fills.assign_dates(&mut ledger.trades);
            ledger.trades.extend(paths.external_trades()?);
            Ok(ledger)
        }
    }
}
