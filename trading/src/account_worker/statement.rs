//! Builds an account's statement from the journal and the logs of fills, positions and fees.

use std::{io, time::Duration};

use tokio::time::timeout;

use super::{AccountVerification, AccountWorker, lock, now_ms};
use crate::{
    broker::Position,
    ledger::{self, AccountStatement, JournalReplay, Ledger},
};

/// Time that a statement waits for current positions.
const POSITION_FETCH_TIMEOUT: Duration = Duration::from_secs(3);

impl AccountWorker {
    /// Records the positions that the broker has just reported.
    pub(super) fn record_positions(&self, positions: &[Position]) {
        // Until the account is confirmed, the positions may be another account's.
        if self.verification_status() != AccountVerification::Confirmed || self.is_closed() {
            return;
        }
        let stocks = positions.iter().filter(|it| it.instrument.is_tradable());
        let stocks = stocks.map(|it| (it.symbol.clone(), Some(it.quantity)));
        let unknown = self
            .unreadable_positions()
            .filter_map(|row| Some((row.label?, None)));
        self.order_book()
            .on_positions_reported(stocks.chain(unknown).collect(), now_ms());
        // In the log, a position that cannot be read would look as if it were gone.
        if self.unreadable_positions().next().is_some() {
            return;
        }
        let recorded = lock(&self.holdings_log).record_positions(positions, now_ms());
        if let Err(error) = recorded {
            tracing::error!(account = %self.account_name, "failed to store positions: {error}");
        }
    }

    /// Fetches the current positions, which may reveal a split. Failures are ignored.
    pub(crate) async fn refresh_positions(&self) {
        if self.verification_status() == AccountVerification::Confirmed
            && self.rate_limit_error().is_none()
        {
            let _ = timeout(POSITION_FETCH_TIMEOUT, self.fetch_positions()).await;
        }
    }

    /// Returns all trades with their profits and fees. Blocks on disk reads.
    pub(crate) fn build_statement(&self) -> io::Result<AccountStatement> {
        let read_holdings = lock(&self.holdings_log).make_history_reader();
        let holdings = read_holdings()?;
        let (mut ledger, known) = (self.make_ledger_reader()()?, self.load_known_fees()?);
        ledger::assign_fees_to_trades(&mut ledger, &known);
        Ok(AccountStatement {
            account_name: self.account_name.clone(),
            entries: ledger::compute_ledger_entries(ledger.trades, &holdings),
            charges: known.charges,
        })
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
