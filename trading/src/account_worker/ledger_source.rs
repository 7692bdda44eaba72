//! Reads an account's trades from the journal and the fill log.

use std::io;

use super::external_trades::FillLogPaths;
use crate::{
    journal::Journal,
    ledger::{self, JournalReplay, Ledger},
};

/// The files that hold an account's trades.
#[derive(Clone)]
pub(super) struct LedgerSource {
    account_name: String,
    journal: Journal,
    fill_log_paths: FillLogPaths,
}

impl LedgerSource {
    pub(super) fn new(account_name: &str, journal: Journal, fill_log_paths: FillLogPaths) -> Self {
        Self {
            account_name: account_name.to_owned(),
            journal,
            fill_log_paths,
        }
    }

    /// Returns a closure that reads all trades from disk.
    pub(super) fn make_ledger_reader(&self) -> impl FnOnce() -> io::Result<Ledger> + use<> {
        let (journal, account) = (self.journal.clone(), self.account_name.clone());
        let paths = self.fill_log_paths.clone();
        move || {
            let mut snapshot = journal.open_snapshot()?;
            let mut replay = JournalReplay::default();
            snapshot.visit_account_records(&account, |record| replay.count_record(&record))?;
            snapshot.visit_account_records(&account, |record| replay.apply_record(record))?;
            let mut ledger = replay.into_ledger();
            let mut fills = ledger::TraderFillsByOrder::default();
            paths.read_fills(|fill| fills.add_fill_unless_external(&ledger, &fill))?;
            fills.assign_trade_dates(&mut ledger.trades);
            ledger.add_external_trades(paths.read_external_trades()?);
            Ok(ledger)
        }
    }
}
