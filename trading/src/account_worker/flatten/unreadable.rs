//! PURE: positions that the broker lists in a form that cannot be read. A flatten job cannot close
//! them, so it keeps their stops and reports them.

use std::collections::BTreeSet;

use tidings_trading_common::instrument::{is_option_on_stock, parse_option_right};

use super::{FlattenJob, plan::PlannedPositionClose};
use crate::broker::{Position, RowKind, UnreadableRow};

#[derive(Default)]
pub(super) struct UnreadablePositions {
    rows: Vec<UnreadableRow>,
    /// Symbols of the other positions, which a row without a symbol cannot have.
    readable_symbols: Vec<String>,
}

impl UnreadablePositions {
    pub(super) fn new(mut rows: Vec<UnreadableRow>, readable: &[Position]) -> Self {
        rows.retain(|row| row.kind == RowKind::Position);
        Self {
            rows,
            readable_symbols: readable.iter().map(|it| it.symbol.clone()).collect(),
        }
    }

    /// Returns whether one of the positions may be in this symbol.
    pub(super) fn may_include(&self, symbol: &str) -> bool {
        self.rows.iter().any(|row| match &row.label {
            // A crypto pair has a slash in an order, but not in a position.
            Some(label) => label.replace('/', "") == symbol.replace('/', ""),
            None => !self.readable_symbols.iter().any(|it| it == symbol),
        })
    }

    /// Keeps a stock open if an unreadable position has its symbol or is an option on it.
    pub(super) fn restrict(&self, target: &mut PlannedPositionClose) {
        let stock = &target.position.symbol;
        let mut labels = self.rows.iter().filter_map(|row| row.label.as_ref());
        let is_related = |label: &String| {
            label == stock
                || parse_option_right(label).is_some() && is_option_on_stock(label, stock)
        };
        if target.position.instrument.is_tradable() && labels.any(is_related) {
            target.closable_quantity = 0.into();
            target.keep_open_reason = Some("they may cover a position that cannot be read");
        }
    }

    /// Returns the symbols whose stops the job canceled before their position became unreadable.
    pub(super) fn unprotected_symbols(&self, job: &FlattenJob) -> BTreeSet<String> {
        let symbols = job.saved_stops.iter().map(|stop| &stop.symbol);
        symbols
            .filter(|it| self.may_include(it) && !self.readable_symbols.contains(it))
            .cloned()
            .collect()
    }

    /// Describes the positions for the job's result.
    pub(super) fn describe(&self, job: &FlattenJob) -> Vec<String> {
        let rows = self
            .rows
            .iter()
            .map(|row| format!("a position is not closed: {row}"));
        let unprotected = self.unprotected_symbols(job).into_iter();
        rows.chain(
            unprotected
                .map(|symbol| format!("the shares of {symbol} may be held WITHOUT their stop")),
        )
        .collect()
    }
}
