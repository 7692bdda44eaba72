//! Log of the fills that could not be read. The broker stops listing them once the cursor has passed,
//! but every later statement must show that it may be incomplete.

use std::{
    collections::HashSet,
    io,
    path::{Path, PathBuf},
};

use super::external_trades::FillLogPaths;
use crate::{
    fill::UnreadableFill,
    json_lines::{append_json_lines, read_json_lines},
    ledger::StatementGap,
};

pub(super) struct UnreadableFillLog {
    path: PathBuf,
    fill_log_paths: FillLogPaths,
}

impl UnreadableFillLog {
    pub(super) fn new(dir: &Path, account: &str) -> Self {
        Self {
            path: dir.join(format!("unreadable-{account}.all")),
            fill_log_paths: FillLogPaths::new(dir, account),
        }
    }

    /// Appends the new rows of a list that covers `from_ms` to `until_ms`.
    pub(super) fn record(
        &self,
        mut fills: Vec<UnreadableFill>,
        from_ms: u64,
        until_ms: u64,
    ) -> io::Result<()> {
        if fills.is_empty() {
            return Ok(());
        }
        let mut known = HashSet::new();
        read_json_lines(&self.path, |gap: StatementGap| {
            // A row without an id can be the same only if the two lists overlap.
            if gap.fill.id.is_some() || gap.until_ms >= from_ms {
                known.insert(gap.fill.description);
            }
        })?;
        fills.retain(|fill| !known.contains(&fill.description));
        let gaps = fills.into_iter().map(|fill| StatementGap {
            fill,
            from_ms,
            until_ms,
        });
        append_json_lines(&self.path, gaps)
    }

    /// Returns the rows that no other list has shown in a readable form. Blocks on disk reads.
    pub(super) fn read_gaps(&self) -> io::Result<Vec<StatementGap>> {
        let mut gaps: Vec<StatementGap> = Vec::new();
        read_json_lines(&self.path, |gap| gaps.push(gap))?;
        let mut missing: HashSet<String> =
            gaps.iter().filter_map(|it| it.fill.id.clone()).collect();
        if !missing.is_empty() {
            self.fill_log_paths.read_fills(|fill| {
                missing.remove(&fill.id);
            })?;
        }
        gaps.retain(|gap| gap.fill.id.as_ref().is_none_or(|id| missing.remove(id)));
        Ok(gaps)
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        GoldenSamples::load("trader", "unreadable-fill").assert_round_trip::<StatementGap>();
    }
}
