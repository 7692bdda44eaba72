//! Disk probe for a stalled or failed store: writes, syncs and removes a small file in the store's
//! directory.
//!
//! Each probe runs on a new thread, so that a hung disk blocks only that thread.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::Builder;
use std::time::Duration;

use tidings_util::os::has_thread_in_disk_wait;

use crate::files::free_disk_bytes;
use crate::store::diagnosis::ProbeResult;

/// Name of the probe file in the store's directory. A leftover is overwritten.
const PROBE_FILE_NAME: &str = "probe";

/// Interval between checks for threads blocked on the disk.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Probes the disk of one store.
pub(crate) struct DiskProbe {
    /// The store's directory.
    store_dir: PathBuf,
    /// Required free space. With less, a restart would not help.
    min_free_bytes: u64,
    /// The probe in flight. No other is started until it completes.
    pending_result_rx: Option<Receiver<io::Result<()>>>,
}

impl DiskProbe {
    pub(crate) fn new(store_dir: PathBuf, min_free_bytes: u64) -> Self {
        Self {
            store_dir,
            min_free_bytes,
            pending_result_rx: None,
        }
    }

    /// Returns the result of the probe in flight, and starts the next one if it has completed.
    pub(crate) fn poll(&mut self) -> ProbeResult {
        let result = match self.pending_result_rx.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return ProbeResult::Pending,
            // No probe was started, or its thread could not be spawned.
            None | Some(Err(TryRecvError::Disconnected)) => ProbeResult::Pending,
            Some(Ok(Ok(()))) => ProbeResult::Succeeded,
            Some(Ok(Err(error))) => ProbeResult::Failed(error.to_string()),
        };
        self.pending_result_rx = self.spawn_probe().ok();
        result
    }

    /// Discards the result of the probe in flight.
    pub(crate) fn cancel(&mut self) {
        self.pending_result_rx = None;
    }

    fn spawn_probe(&self) -> io::Result<Receiver<io::Result<()>>> {
        let (tx, rx) = channel();
        let (root, min_free) = (self.store_dir.clone(), self.min_free_bytes);
        let thread = Builder::new().name("tidings-store-disk".to_owned());
        thread.spawn(move || {
            // The probe may have been cancelled.
            let _ = tx.send(probe_disk(&root, min_free));
        })?;
        Ok(rx)
    }
}

/// Writes and syncs the probe file, then waits until no thread is blocked on the disk.
fn probe_disk(root: &Path, min_free: u64) -> io::Result<()> {
    if free_disk_bytes(root)? < min_free {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = root.join(PROBE_FILE_NAME);
    let mut file = File::create(&path)?;
    file.write_all(b"Does the disk work?\n")?;
    file.sync_all()?;
    // A cancelled probe may have removed it already.
    let _ = fs::remove_file(&path);
    while has_thread_in_disk_wait() {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// Polls until a probe completes.
    fn wait_for_result(disk: &mut DiskProbe) -> ProbeResult {
        let begun = Instant::now();
        loop {
            match disk.poll() {
                ProbeResult::Pending if begun.elapsed() < Duration::from_secs(10) => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                first_result => return first_result,
            }
        }
    }

    #[test]
    fn healthy_disk_passes_probe() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = DiskProbe::new(dir.path().to_owned(), 0);
        assert_eq!(wait_for_result(&mut disk), ProbeResult::Succeeded);
        assert_eq!(wait_for_result(&mut disk), ProbeResult::Succeeded);
        disk.cancel();
        assert_eq!(disk.poll(), ProbeResult::Pending, "a new probe is started");
        assert_eq!(wait_for_result(&mut disk), ProbeResult::Succeeded);
    }

    #[test]
    fn full_or_broken_disk_reports_reason() {
        let dir = tempfile::tempdir().unwrap();
        let mut full = DiskProbe::new(dir.path().to_owned(), u64::MAX);
        assert_eq!(
            wait_for_result(&mut full),
            ProbeResult::Failed("no storage space".to_owned())
        );
        fs::create_dir(dir.path().join(PROBE_FILE_NAME)).unwrap();
        let mut broken = DiskProbe::new(dir.path().to_owned(), 0);
        assert!(
            matches!(wait_for_result(&mut broken), ProbeResult::Failed(why) if why.contains("directory"))
        );
    }
}
