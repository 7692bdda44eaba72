//! An account's statement, put together from the journal and the logs of fills, positions and fees.

use std::{io, time::Duration};

use tokio::time::timeout;

use super::{AccountStatus, AccountWorker, lock, now_ms};
use crate::{
    broker::Position,
    fees,
    ledger::{self, JournalReplay, Ledger, Statement},
};

/// How long a statement waits for the current positions.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(3);

impl AccountWorker {
    /// Records the positions that the broker has just reported.
    pub(super) fn record_positions(&self, positions: &[Position]) {
        // Until then they may be those of another account.
        if self.status() != AccountStatus::Confirmed || self.is_closed() {
            return;
        }
        let recorded = lock(&self.holdings).record(positions, now_ms());
        if let Err(error) = recorded {
            self.log(&format!("failed to store positions: {error}"));
        }
    }

    /// Requests the current positions, which may reveal a split. A statement does without them if
    /// that fails.
    pub(crate) async fn refresh_positions(&self) {
        if self.status() == AccountStatus::Confirmed && self.rate_limit_error().is_none() {
            let _ = timeout(POSITIONS_TIMEOUT, self.positions()).await;
        }
    }

    /// All trades with their profits and fees. Blocks while it reads the disk.
    pub(crate) fn statement(&self) -> io::Result<Statement> {
        let read_holdings = lock(&self.holdings).reader();
        let holdings = read_holdings()?;
        let (mut ledger, known) = (self.ledger_reader()()?, self.known_fees()?);
        fees::assign_fees(&mut ledger, &known);
        Ok(Statement {
            account: self.name.clone(),
            entries: ledger::compute_entries(ledger.trades, &holdings),
            charges: known.charges,
        })
    }

    /// Returns a function that reads all trades from the disk.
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
