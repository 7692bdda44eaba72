//! Builds an account's statement from the journal and the logs of fills, positions and fees.

use std::io;

use super::AccountWorker;
use crate::ledger::{self, AccountStatement};

impl AccountWorker {
    /// Returns all trades with their profits and fees. Blocks on disk reads.
    pub(crate) fn build_statement(&self) -> io::Result<AccountStatement> {
        let holdings = self.positions.read_holdings_history()?;
        let (mut ledger, known) = (
            self.ledger.make_ledger_reader()()?,
            self.fees.load_known_fees()?,
        );
        ledger::assign_fees_to_trades(&mut ledger, &known);
        Ok(AccountStatement {
            account_name: self.account_name.clone(),
            entries: ledger::compute_ledger_entries(ledger.trades, &holdings),
            charges: known.charges,
            gaps: self.fills.unreadable.read_gaps()?,
        })
    }
}
