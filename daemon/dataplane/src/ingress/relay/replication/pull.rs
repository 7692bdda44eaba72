//! Anti-entropy: compares digests with a peer from tables down to windows, and pulls the windows
//! that differ.

use std::{
    collections::{HashSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::try_join_all;
use tidings_cluster::aligned_timer;
use tidings_common::clock::now_ms;
use tidings_storage::{
    Digest, MergeOutcome, RecordPage, ReplicatedRecord, ReplicatedTable, ScanRequest,
    WINDOWS_PER_GROUP, expiry_window_number, window_group_number,
};
use tokio::time::sleep;

use super::{
    MAX_BACKOFF, RETRY_BACKOFF, Replica,
    apply::RecordSource,
    members::{PeerTaskSignals, PullOutcome},
    message::{SyncError, SyncRequest, SyncResponse},
};

/// Interval between periodic digest comparisons with each peer.
const DIGEST_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Number of missing rows at which the whole table is pulled instead of single windows. Its rows
/// then come in the order in which they are stored, so that far fewer writes are needed.
const BULK_PULL_THRESHOLD_ROWS: u64 = 20_000;

/// Maximum number of groups whose window digests are requested at the same time.
const MAX_GROUPS_PER_BATCH: usize = 128;

/// Maximum number of windows in one scan. Peers ignore further ones.
const MAX_WINDOWS_PER_SCAN: usize = 1024;

/// Maximum number of pages that are being stored while the next is fetched.
const MAX_PAGES_IN_FLIGHT: usize = 2;

/// Attempts per page before the transfer fails and must restart from its first row.
const MAX_ATTEMPTS_PER_PAGE: u32 = 3;

/// Windows that differ: table, window, and the peer's digest.
type DifferingExpiryWindows = HashSet<(ReplicatedTable, u64, Digest)>;

/// Selects which of the differing rows a pull fetches.
pub(super) enum PullScope {
    /// All rows, except the sessions of a peer that is itself still catching up, if this node has
    /// another source for them.
    Full,
    /// All rows.
    AllRowsForHandOver,
    /// Only windows that differed in the same way at the previous check: others are being written
    /// to, and differ by pushes in flight.
    StableDifferencesOnly {
        previous_differences: DifferingExpiryWindows,
        current_differences: DifferingExpiryWindows,
    },
}

impl PullScope {
    /// Returns the scope of the periodic check that follows this pull.
    fn for_next_periodic_check(self) -> Self {
        let previous_differences = match self {
            Self::StableDifferencesOnly {
                current_differences,
                ..
            } => current_differences,
            Self::Full | Self::AllRowsForHandOver => DifferingExpiryWindows::new(),
        };
        let current_differences = DifferingExpiryWindows::new();
        Self::StableDifferencesOnly {
            previous_differences,
            current_differences,
        }
    }

    /// Notes a window that differs; returns whether to pull it.
    fn should_pull_expiry_window(&mut self, difference: (ReplicatedTable, u64, Digest)) -> bool {
        let Self::StableDifferencesOnly {
            previous_differences,
            current_differences,
        } = self
        else {
            return true;
        };
        current_differences.insert(difference);
        previous_differences.contains(&difference)
    }
}

impl Replica {
    /// Pulls from a peer at once, on each signal and periodically. Never returns.
    pub(super) async fn run_pull_loop(
        self: &Arc<Self>,
        peer: &Arc<str>,
        signals: &PeerTaskSignals,
    ) {
        let (mut depth, mut backoff) = (PullScope::Full, RETRY_BACKOFF);
        let mut checks = aligned_timer::aligned_interval(DIGEST_CHECK_INTERVAL);
        let mut is_failing = false;
        loop {
            let result = self.pull_from_peer(peer, &mut depth).await;
            self.on_pull_ended(result.is_ok());
            let progress = match result {
                Ok(progress) => progress,
                Err(error) => {
                    let delay = backoff.next_delay();
                    // A link may come up a moment after its peer.
                    if delay == MAX_BACKOFF {
                        self.replicator.error_count.fetch_add(1, Relaxed);
                        if !std::mem::replace(&mut is_failing, true) {
                            tracing::warn!(%peer, %error, "failed to pull shared state; retrying");
                        }
                    }
                    sleep(delay).await;
                    depth = PullScope::Full;
                    continue;
                }
            };
            (backoff, is_failing) = (RETRY_BACKOFF, false);
            if let Some(progress) = progress {
                let members = &self.replicator.members;
                members.send_if_modified(|it| it.record_pull_outcome(peer, progress));
            }
            // Both are cancel-safe.
            depth = tokio::select! {
                biased;
                () = signals.pull_needed.notified() => PullScope::Full,
                _ = checks.tick() => match self.replicator.is_store_synchronized() {
                    true => depth.for_next_periodic_check(),
                    false => PullScope::Full,
                },
            };
        }
    }

    /// Pulls the rows in which a peer differs from this node. Returns the outcome, or `None` if
    /// some differing rows may have been left out.
    pub(super) async fn pull_from_peer(
        self: &Arc<Self>,
        peer: &Arc<str>,
        depth: &mut PullScope,
    ) -> Result<Option<PullOutcome>, SyncError> {
        let replicator = &self.replicator;
        let unconfirmed = replicator.unacked_push_count.load(Relaxed);
        let SyncResponse::TableDigests {
            is_synchronized: is_source,
            tables,
            ..
        } = self
            .replicator
            .send_sync_request(peer, SyncRequest::GetTableDigests)
            .await?
        else {
            return Err(SyncError::UnexpectedResponse);
        };
        let mut wants_sessions = is_source || matches!(depth, PullScope::AllRowsForHandOver);
        replicator.members.send_if_modified(|members| {
            let is_first_source = is_source && !members.has_met_synchronized_peer;
            members.has_met_synchronized_peer |= is_source;
            wants_sessions |= !(members.is_synchronized || members.has_met_synchronized_peer);
            is_first_source
        });
        let ours = self.store().table_digests().await?;
        if ours == tables {
            let confirmed = &replicator.unacked_push_count;
            let _ = confirmed.compare_exchange(unconfirmed, 0, Relaxed, Relaxed);
        }
        let mut is_complete = !matches!(depth, PullScope::StableDifferencesOnly { .. });
        let mut store_error = None;
        for ((table, theirs), ours) in ReplicatedTable::ALL.into_iter().zip(tables).zip(ours) {
            if theirs == ours || theirs.row_count == 0 {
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
                Err(error) => return Err(error),
            }
        }
        let progress = match is_source {
            true => PullOutcome::PulledFromSyncedPeer,
            false => PullOutcome::PulledFromUnsyncedPeer,
        };
        store_error.map_or(Ok(is_complete.then_some(progress)), Err)
    }

    pub(super) async fn pull_table(
        self: &Arc<Self>,
        peer: &Arc<str>,
        table: ReplicatedTable,
        theirs: Digest,
        depth: &mut PullScope,
    ) -> Result<(), SyncError> {
        let _exclusive = match table {
            ReplicatedTable::Sessions => Some(self.session_pull_lock.lock().await),
            _ => None,
        };
        let store = self.store();
        let ours = store.table_digests().await?[table as usize];
        let is_bulk = theirs.row_count >= ours.row_count.saturating_add(BULK_PULL_THRESHOLD_ROWS);
        if is_bulk && !matches!(depth, PullScope::StableDifferencesOnly { .. }) {
            return self.fetch_and_merge_rows(peer, table, None).await;
        }
        // Earlier rows are due to be swept.
        let first_window = expiry_window_number(now_ms());
        let mut first_group = window_group_number(first_window);
        loop {
            let request = SyncRequest::GetGroupDigests { table, first_group };
            let theirs = self.request_digests(peer, request).await?;
            let next = theirs.last().and_then(|(group, _)| group.checked_add(1));
            let Some(next) = next.filter(|next| *next > first_group) else {
                return Ok(());
            };
            let ours = store.list_window_group_digests(table, first_group).await?;
            for groups in batch_groups(differing_digests(theirs, ours)) {
                let comparisons = groups
                    .into_iter()
                    .map(|group| self.find_differing_windows(peer, table, group));
                let windows: Vec<u64> = try_join_all(comparisons)
                    .await?
                    .into_iter()
                    .flatten()
                    .filter(|(window, _)| *window >= first_window)
                    .filter(|(window, digest)| {
                        depth.should_pull_expiry_window((table, *window, *digest))
                    })
                    .map(|(window, _)| window)
                    .collect();
                // The groups may have grown since they were listed.
                for windows in windows.chunks(MAX_WINDOWS_PER_SCAN) {
                    self.fetch_and_merge_rows(peer, table, Some(windows.to_vec()))
                        .await?;
                }
            }
            first_group = next;
        }
    }

    /// Returns the peer's digests of the windows in `group` that differ from this node's.
    async fn find_differing_windows(
        &self,
        peer: &str,
        table: ReplicatedTable,
        group: u64,
    ) -> Result<Vec<(u64, Digest)>, SyncError> {
        let request = SyncRequest::GetWindowDigests { table, group };
        let theirs = self.request_digests(peer, request).await?;
        let ours = self
            .store()
            .list_expiry_window_digests(table, group)
            .await?;
        Ok(differing_digests(theirs, ours).collect())
    }

    async fn request_digests(
        &self,
        peer: &str,
        request: SyncRequest,
    ) -> Result<Vec<(u64, Digest)>, SyncError> {
        match self.replicator.send_sync_request(peer, request).await? {
            SyncResponse::Digests(digests) => Ok(digests),
            _ => Err(SyncError::UnexpectedResponse),
        }
    }

    /// Fetches and merges rows page by page. Each page is durable, so that the disk sets the pace
    /// and memory does not fill with rows that wait for it.
    async fn fetch_and_merge_rows(
        self: &Arc<Self>,
        peer: &Arc<str>,
        table: ReplicatedTable,
        expiry_windows: Option<Vec<u64>>,
    ) -> Result<(), SyncError> {
        let mut scan = ScanRequest {
            table,
            expiry_windows,
            resume_after: None,
        };
        let mut in_flight = VecDeque::new();
        loop {
            let page = self.request_page(peer, &scan).await?;
            in_flight.push_back(self.merge_peer_records(page.records, RecordSource::Pull));
            scan.resume_after = page.next_position;
            let allowed = scan
                .resume_after
                .as_ref()
                .map_or(0, |_| MAX_PAGES_IN_FLIGHT);
            while in_flight.len() > allowed
                && let Some(merging) = in_flight.pop_front()
            {
                self.on_page_merged(peer, merging.await?);
            }
            if scan.resume_after.is_none() {
                return Ok(());
            }
        }
    }

    async fn request_page(&self, peer: &str, scan: &ScanRequest) -> Result<RecordPage, SyncError> {
        let (mut attempts, mut backoff) = (1, RETRY_BACKOFF);
        loop {
            match self
                .replicator
                .send_sync_request(peer, SyncRequest::GetRecordPage(scan.clone()))
                .await
            {
                Ok(SyncResponse::Records(page)) => return Ok(page),
                Ok(_) => return Err(SyncError::UnexpectedResponse),
                Err(SyncError::RequestFailed(_)) if attempts < MAX_ATTEMPTS_PER_PAGE => {
                    attempts += 1
                }
                Err(error) => return Err(error),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    fn on_page_merged(&self, peer: &Arc<str>, merged: MergeOutcome) {
        self.rows_changed_by_pull
            .fetch_add(merged.applied_record_count, Relaxed);
        // The peer may have these revocations, and have crashed before it removed their sessions.
        if !merged.revocations_missed_by_peer.is_empty() {
            let records = merged
                .revocations_missed_by_peer
                .into_iter()
                .map(ReplicatedRecord::Revocation)
                .collect();
            self.replicator
                .spawn_push_to_peer(peer.clone(), records, None);
        }
    }
}

/// Splits groups into batches that are compared in one round trip and fetched in one scan. The
/// limit on windows also lets a slow link carry a batch's digests before their requests time out.
fn batch_groups(groups: impl Iterator<Item = (u64, Digest)>) -> Vec<Vec<u64>> {
    let mut batches: Vec<Vec<u64>> = Vec::new();
    let mut batch_windows = 0;
    for (group, digest) in groups {
        let windows = digest.row_count.min(WINDOWS_PER_GROUP) as usize;
        batch_windows += windows;
        match batches.last_mut() {
            Some(batch)
                if batch.len() < MAX_GROUPS_PER_BATCH && batch_windows <= MAX_WINDOWS_PER_SCAN =>
            {
                batch.push(group)
            }
            _ => {
                batches.push(vec![group]);
                batch_windows = windows;
            }
        }
    }
    batches
}

/// Returns those of a peer's digests that this node does not have. Both lists are in ascending
/// order.
fn differing_digests(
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
    fn batches_hold_many_sparse_groups_or_few_dense_ones() {
        for (row_count, batch_count) in [(1, 3), (100, 37), (1_000_000, 92)] {
            let batches = batch_groups((0..365).map(|it| (it, Digest { hash: 0, row_count })));
            assert_eq!(batches.len(), batch_count);
            assert_eq!(batches.concat(), Vec::from_iter(0..365));
        }
    }

    #[test]
    fn periodic_check_pulls_differing_rows_only_after_they_stop_changing() {
        let window = |hash| (ReplicatedTable::Sessions, 7, Digest { hash, row_count: 1 });
        let mut depth = PullScope::Full;
        assert!(depth.should_pull_expiry_window(window(1)));
        for (hash, is_pulled) in [(1, false), (2, false), (2, true)] {
            depth = depth.for_next_periodic_check();
            assert_eq!(depth.should_pull_expiry_window(window(hash)), is_pulled);
        }
    }
}
