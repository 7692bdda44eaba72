//! Anti-entropy: compares digests with a peer from tables down to windows, and pulls the windows
//! that differ.

use std::{
    collections::{HashSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tidings_cluster::aligned_timer;
use tidings_storage::{
    Digest, MergeOutcome, RecordPage, ReplicatedRecord, ReplicatedTable, ScanRequest, group_of,
    window_of,
};

use super::{
    MAX_BACKOFF, MIN_BACKOFF, back_off,
    members::{Progress, Signals},
    message::{SyncError, SyncRequest, SyncResponse},
};
use crate::{clock::now_ms, relay::Relay};

/// Interval of the comparison with each peer when nothing asks for one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Number of missing rows from which on the whole table is pulled. Its rows come in the order in
/// which they are stored, so that far fewer writes are needed.
const BULK_THRESHOLD: u64 = 20_000;

/// Maximum number of pages that are being stored while the next is fetched.
const PAGES_IN_FLIGHT: usize = 2;

/// Attempts per page before the transfer fails and must restart from its first row.
const PAGE_ATTEMPTS: u32 = 3;

/// Windows that differ: table, window, and the peer's digest.
type Differences = HashSet<(ReplicatedTable, u64, Digest)>;

/// Selects which of the differing rows a pull fetches.
pub(super) enum Depth {
    /// All rows, except the sessions of a peer that is itself still catching up, if this node has
    /// another source for them.
    Full,
    /// All rows.
    HandOver,
    /// Only windows that differed in the same way at the previous check: others are being written
    /// to, and differ by pushes in flight.
    Settled {
        previous: Differences,
        found: Differences,
    },
}

impl Depth {
    /// Returns the depth of the periodic check that follows this pull.
    fn next_check(self) -> Self {
        let previous = match self {
            Self::Settled { found, .. } => found,
            Self::Full | Self::HandOver => Differences::new(),
        };
        let found = Differences::new();
        Self::Settled { previous, found }
    }

    /// Notes a window that differs; returns whether to pull it.
    fn selects(&mut self, difference: (ReplicatedTable, u64, Digest)) -> bool {
        let Self::Settled { previous, found } = self else {
            return true;
        };
        found.insert(difference);
        previous.contains(&difference)
    }
}

impl Relay {
    /// Pulls from a peer at once, on each signal and periodically. Never returns.
    pub(super) async fn keep_pulling(&self, peer: &Arc<str>, signals: &Signals) {
        let (mut depth, mut backoff) = (Depth::Full, MIN_BACKOFF);
        let mut checks = aligned_timer::aligned_interval(CHECK_INTERVAL);
        let mut is_failing = false;
        loop {
            let progress = match self.pull(peer, &mut depth).await {
                Ok(progress) => progress,
                Err(SyncError::Unsupported) => Some(Progress::Legacy),
                Err(error) => {
                    // A link may come up a moment after its peer.
                    if backoff == MAX_BACKOFF {
                        self.replication.errors.fetch_add(1, Relaxed);
                        if !std::mem::replace(&mut is_failing, true) {
                            tracing::warn!(%peer, %error, "failed to pull shared state; retrying");
                        }
                    }
                    back_off(&mut backoff).await;
                    depth = Depth::Full;
                    continue;
                }
            };
            (backoff, is_failing) = (MIN_BACKOFF, false);
            if let Some(progress) = progress {
                let members = &self.replication.members;
                let is_new = members.send_if_modified(|it| it.record(peer, progress));
                if is_new && progress == Progress::Legacy {
                    tracing::warn!(%peer, "the peer's release shares neither users nor keys, and sessions only on request");
                    signals.notify.notify_one();
                }
            }
            // Both are cancel-safe.
            depth = tokio::select! {
                biased;
                () = signals.pull.notified() => Depth::Full,
                _ = checks.tick() => match self.is_synchronized() {
                    true => depth.next_check(),
                    false => Depth::Full,
                },
            };
        }
    }

    /// Pulls the rows in which a peer differs. Returns the progress, unless some were left out.
    pub(super) async fn pull(
        &self,
        peer: &Arc<str>,
        depth: &mut Depth,
    ) -> Result<Option<Progress>, SyncError> {
        let replication = &self.replication;
        let unconfirmed = replication.unconfirmed.load(Relaxed);
        let SyncResponse::Summary {
            is_synchronized: is_source,
            tables,
        } = self.request(peer, SyncRequest::Summary).await?
        else {
            return Err(SyncError::Unexpected);
        };
        let mut wants_sessions = is_source || matches!(depth, Depth::HandOver);
        replication.members.send_if_modified(|members| {
            let is_first_source = is_source && !members.has_met_source;
            members.has_met_source |= is_source;
            wants_sessions |= !(members.is_synchronized || members.has_met_source);
            is_first_source
        });
        let ours = self.sync_store()?.table_digests().await?;
        if ours == tables {
            let confirmed = &replication.unconfirmed;
            let _ = confirmed.compare_exchange(unconfirmed, 0, Relaxed, Relaxed);
        }
        let mut is_complete = !matches!(depth, Depth::Settled { .. });
        let mut store_error = None;
        for ((table, theirs), ours) in ReplicatedTable::ALL.into_iter().zip(tables).zip(ours) {
            if theirs == ours || theirs.rows == 0 {
                continue;
            }
            if table == ReplicatedTable::Sessions && !wants_sessions {
                is_complete = false;
                continue;
            }
            match self.pull_table(peer, table, theirs, depth).await {
                Ok(()) => {}
                // A disk that is too full for users still takes revocations.
                Err(error @ SyncError::Store(_)) => store_error = Some(error),
                // A peer that stops responds with no bytes, too.
                Err(SyncError::Unsupported) => return Err(SyncError::Unexpected),
                Err(error) => return Err(error),
            }
        }
        let progress = match is_source {
            true => Progress::CopiedSource,
            false => Progress::Copied,
        };
        store_error.map_or(Ok(is_complete.then_some(progress)), Err)
    }

    async fn pull_table(
        &self,
        peer: &Arc<str>,
        table: ReplicatedTable,
        theirs: Digest,
        depth: &mut Depth,
    ) -> Result<(), SyncError> {
        let _exclusive = match table {
            ReplicatedTable::Sessions => Some(self.replication.pulling_sessions.lock().await),
            _ => None,
        };
        let store = self.sync_store()?;
        let ours = store.table_digests().await?[table as usize];
        let is_bulk = theirs.rows >= ours.rows.saturating_add(BULK_THRESHOLD);
        if is_bulk && !matches!(depth, Depth::Settled { .. }) {
            return self.transfer(peer, table, None).await;
        }
        // Earlier rows are due to be swept.
        let first_window = window_of(now_ms());
        let mut first = group_of(first_window);
        loop {
            let request = SyncRequest::Groups { table, first };
            let theirs = self.request_digests(peer, request).await?;
            let next = theirs.last().and_then(|(group, _)| group.checked_add(1));
            let Some(next) = next.filter(|next| *next > first) else {
                return Ok(());
            };
            for (group, _) in differing(theirs, store.group_digests(table, first).await?) {
                let request = SyncRequest::Windows { table, group };
                let theirs = self.request_digests(peer, request).await?;
                let windows: Vec<u64> =
                    differing(theirs, store.window_digests(table, group).await?)
                        .filter(|(window, _)| *window >= first_window)
                        .filter(|(window, digest)| depth.selects((table, *window, *digest)))
                        .map(|(window, _)| window)
                        .collect();
                if !windows.is_empty() {
                    self.transfer(peer, table, Some(windows)).await?;
                }
            }
            first = next;
        }
    }

    async fn request_digests(
        &self,
        peer: &str,
        request: SyncRequest,
    ) -> Result<Vec<(u64, Digest)>, SyncError> {
        match self.request(peer, request).await? {
            SyncResponse::Digests(digests) => Ok(digests),
            _ => Err(SyncError::Unexpected),
        }
    }

    /// Fetches and merges rows page by page. Each page is durable, so that the disk sets the pace
    /// and memory does not fill with rows that wait for it.
    async fn transfer(
        &self,
        peer: &Arc<str>,
        table: ReplicatedTable,
        windows: Option<Vec<u64>>,
    ) -> Result<(), SyncError> {
        let mut scan = ScanRequest {
            table,
            windows,
            after: None,
        };
        let mut in_flight = VecDeque::new();
        loop {
            let page = self.request_page(peer, &scan).await?;
            in_flight.push_back(self.apply_records(page.records, true));
            scan.after = page.next;
            let allowed = scan.after.as_ref().map_or(0, |_| PAGES_IN_FLIGHT);
            while in_flight.len() > allowed
                && let Some(merging) = in_flight.pop_front()
            {
                self.finish_page(peer, merging.await?);
            }
            if scan.after.is_none() {
                return Ok(());
            }
        }
    }

    async fn request_page(&self, peer: &str, scan: &ScanRequest) -> Result<RecordPage, SyncError> {
        let (mut attempts, mut backoff) = (1, MIN_BACKOFF);
        loop {
            match self.request(peer, SyncRequest::Records(scan.clone())).await {
                Ok(SyncResponse::Records(page)) => return Ok(page),
                Ok(_) => return Err(SyncError::Unexpected),
                Err(SyncError::Link(_)) if attempts < PAGE_ATTEMPTS => attempts += 1,
                Err(error) => return Err(error),
            }
            back_off(&mut backoff).await;
        }
    }

    fn finish_page(&self, peer: &Arc<str>, merged: MergeOutcome) {
        self.replication.pulled.fetch_add(merged.changed, Relaxed);
        // The peer may have these revocations, and have crashed before it removed their sessions.
        if !merged.missed_revocations.is_empty() {
            let records = merged
                .missed_revocations
                .into_iter()
                .map(ReplicatedRecord::Revocation)
                .collect();
            self.spawn_push(peer.clone(), records, None);
        }
    }
}

/// Returns those of a peer's digests that this node does not have. Both lists are in ascending
/// order.
fn differing(
    theirs: Vec<(u64, Digest)>,
    ours: Vec<(u64, Digest)>,
) -> impl Iterator<Item = (u64, Digest)> {
    theirs.into_iter().filter(move |(index, digest)| {
        let found = ours.binary_search_by_key(index, |(index, _)| *index);
        !found.is_ok_and(|found| ours[found].1 == *digest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_periodic_check_pulls_a_window_once_it_has_stopped_changing() {
        let window = |hash| (ReplicatedTable::Sessions, 7, Digest { hash, rows: 1 });
        let mut depth = Depth::Full;
        assert!(depth.selects(window(1)));
        for (hash, is_pulled) in [(1, false), (2, false), (2, true)] {
            depth = depth.next_check();
            assert_eq!(depth.selects(window(hash)), is_pulled);
        }
    }
}
