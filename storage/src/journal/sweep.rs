//! Schedules sweeps: [erasures](super::erase) of the dead rows of all rooms. Compaction alone would
//! leave them in a quiet journal for months.
//!
//! The schedule follows the wall clock and is kept in a file, so downtime counts, and restarts
//! neither postpone nor repeat a sweep. The file holds Unix seconds as text.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::erase::RoomOfWriteFn;
use super::record::MAGIC;
use super::{Journal, JournalIndex};

/// Time between sweeps. Half of the documented day, so that one sweep may just miss a row.
const SWEEP_INTERVAL_SECONDS: u64 = 12 * 60 * 60;

/// Wait before a due sweep, in which a node that was stopped or paused removes its expired events.
const SWEEP_DELAY: Duration = Duration::from_secs(10);

/// State that decides when the next sweep starts.
pub(super) struct SweepSchedule {
    room_of: RoomOfWriteFn,
    /// Unix time of the last sweep's request, if it is known.
    last_sweep_seconds: Option<u64>,
    due_since: Option<Instant>,
}

/// A sweep's time, to be stored once its rewrites are done.
pub(super) struct SweepMarker {
    path: PathBuf,
    unix_seconds: u64,
}

impl SweepMarker {
    /// Writes the file without a sync, because its loss only causes an early sweep. Blocking.
    pub(super) fn write(self) {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(&self.path);
        if let Err(error) = file.and_then(|mut it| write!(it, "{}", self.unix_seconds)) {
            tracing::warn!(%error, file = %self.path.display(), "failed to record a history sweep");
        }
    }
}

impl<R: JournalIndex> Journal<R> {
    /// Loads the schedule. `room_of` is the same as for [`Journal::request_erasure`].
    pub(crate) fn enable_sweeps(&mut self, room_of: RoomOfWriteFn, unix_seconds: u64) {
        let path = marker_path(&self.dir);
        let last_sweep_seconds = if self.total_bytes() == MAGIC.len() as u64 {
            SweepMarker { path, unix_seconds }.write();
            Some(unix_seconds)
        } else {
            fs::read_to_string(path).ok().and_then(|it| it.parse().ok())
        };
        self.sweep_schedule = Some(SweepSchedule {
            room_of,
            last_sweep_seconds,
            due_since: None,
        });
    }

    /// Requests a sweep if the last one is too old, unknown, or ahead of the clock.
    pub(crate) fn request_sweep_if_due(&mut self, now: Instant, unix_seconds: u64) {
        let Some(schedule) = &mut self.sweep_schedule else {
            return;
        };
        let age = schedule
            .last_sweep_seconds
            .and_then(|it| unix_seconds.checked_sub(it));
        if age.is_some_and(|it| it < SWEEP_INTERVAL_SECONDS) {
            schedule.due_since = None;
        } else if now >= *schedule.due_since.get_or_insert(now) + SWEEP_DELAY {
            (schedule.last_sweep_seconds, schedule.due_since) = (Some(unix_seconds), None);
            let path = marker_path(&self.dir);
            self.erasure
                .request_sweep(SweepMarker { path, unix_seconds }, schedule.room_of.clone());
        }
    }
}

fn marker_path(dir: &Path) -> PathBuf {
    dir.with_extension("swept")
}
