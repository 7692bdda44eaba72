//! Writes the ledgers' rows to the store, and restores those of the previous run.

use std::{collections::HashSet, time::Instant};

use tidings_common::clock::now_ms;
use tidings_dataplane::room_index::SocketPhase;
use tidings_storage::{ConnectionRecord, Store};

use crate::hooks::{
    Hook, Hooks,
    ledger::{StoredFact, decode_row},
};

/// Expiry of a row, longer than any connection lasts.
const ROW_TTL_MS: u64 = 400 * 86_400_000;

impl Hook {
    /// Writes the ledger's rows as they change.
    pub(in crate::hooks) async fn run_row_writer(&self, store: &Store) {
        loop {
            self.rows_changed_notify.notified().await;
            self.write_rows(store).await;
        }
    }

    pub(super) async fn write_rows(&self, store: &Store) {
        let _turn = self.row_write_turn.lock().await;
        let (changes, waiters) = {
            let mut ledger = self.ledger.lock();
            let waiters = std::mem::take(&mut *self.row_write_waiters.lock());
            (std::mem::take(&mut ledger.rows.changes), waiters)
        };
        if !changes.is_empty() {
            let expires_ms = now_ms() + ROW_TTL_MS;
            let rows = changes
                .into_iter()
                .map(|(key, value)| (key, value.map(|it| (it, expires_ms))));
            let written = store.update_connection_records(rows.collect()).await;
            let error = written.err().map(|error| error.to_string());
            self.metrics.record_store_write(self.name(), error);
        }
        drop(waiters);
    }
}

impl Hooks {
    /// Enters the previous run's rows in the ledgers, as absent unless their clients return.
    ///
    /// The sockets of a URL that is no longer configured are assumed to belong to an application that
    /// has moved. They go to each hook that lists the disconnects of their namespace.
    pub(super) fn restore_rows(&self, rows: &[ConnectionRecord], is_standalone: bool) {
        let (urls, now) = (
            HashSet::<&str>::from_iter(self.iter().map(|it| it.url())),
            Instant::now(),
        );
        for hook in self.iter() {
            hook.ledger.lock().rows.is_standalone = is_standalone;
        }
        for stored in rows {
            let mut is_kept = false;
            match decode_row(stored) {
                Some(StoredFact::Room(row)) => {
                    let routes = &self.reports.routes;
                    if let Some(channel) =
                        routes.find_room(&row.namespace, &row.room, row.user.is_some())
                    {
                        self.hooks[channel.hook]
                            .update_ledger(|it| it.restore_room(&stored.0, row, now));
                        is_kept = true;
                    }
                }
                Some(StoredFact::Socket { hook_url, id, row }) => {
                    for (position, hook) in self.disconnect_hooks(&row.namespace) {
                        let entry = row.clone().into_entry(position, id, SocketPhase::Connected);
                        let is_own = hook.url() == hook_url;
                        if is_own || !urls.contains(hook_url) {
                            hook.update_ledger(|it| it.restore_socket(entry, is_own, now));
                        }
                        is_kept |= is_own;
                    }
                }
                None => {}
            }
            if let Some(hook) = self.iter().next().filter(|_| !is_kept) {
                hook.update_ledger(|it| it.rows.changes.push((stored.0.clone(), None)));
            }
        }
    }
}
