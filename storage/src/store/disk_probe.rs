//! A test of the disk, beside a storage thread that does not work: a small file in the store's
//! folder is written through and removed. Each time on a thread of its own, so that a disk that
//! hangs keeps that thread and nobody else.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::Builder;
use std::time::Duration;

use crate::files::free_bytes;
use crate::store::diagnosis::ProbeResult;

/// What is written, in the store's folder. One that is left over is written anew.
const PROBE_FILE: &str = "probe";

/// Between two looks whether the disk keeps a thread.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Asks the disk of one store.
pub(crate) struct DiskProbe {
    /// The store's folder.
    root: PathBuf,
    /// Bytes that must be free: with less a restart would not help.
    min_free: u64,
    /// What was asked last, until it is answered. Nothing else is asked meanwhile.
    pending: Option<Receiver<io::Result<()>>>,
}

impl DiskProbe {
    pub(crate) fn new(root: PathBuf, min_free: u64) -> Self {
        Self {
            root,
            min_free,
            pending: None,
        }
    }

    /// What the disk has said since the last look. Asks it again once it has.
    pub(crate) fn poll(&mut self) -> ProbeResult {
        let result = match self.pending.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return ProbeResult::Pending,
            // It was not asked, or there was no thread to ask it.
            None | Some(Err(TryRecvError::Disconnected)) => ProbeResult::Pending,
            Some(Ok(Ok(()))) => ProbeResult::Succeeded,
            Some(Ok(Err(error))) => ProbeResult::Failed(error.to_string()),
        };
        self.pending = self.spawn_probe().ok();
        result
    }

    /// What it says from here on to what was asked before counts no more.
    pub(crate) fn cancel(&mut self) {
        self.pending = None;
    }

    fn spawn_probe(&self) -> io::Result<Receiver<io::Result<()>>> {
        let (tx, rx) = channel();
        let (root, min_free) = (self.root.clone(), self.min_free);
        let thread = Builder::new().name("tidings-store-disk".to_owned());
        thread.spawn(move || {
            // Nobody may want to know any more.
            let _ = tx.send(probe_disk(&root, min_free));
        })?;
        Ok(rx)
    }
}

/// Returns once the disk has done what is asked of it, and keeps nobody else.
fn probe_disk(root: &Path, min_free: u64) -> io::Result<()> {
    if free_bytes(root)? < min_free {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = root.join(PROBE_FILE);
    let mut file = File::create(&path)?;
    file.write_all(b"Does the disk work?\n")?;
    file.sync_all()?;
    // Another that was forgotten may have done so before.
    let _ = fs::remove_file(&path);
    while has_thread_in_disk_wait() {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Whether a thread of this process waits for a disk inside the kernel. Such a thread cannot be
/// ended, and the process neither: it would keep its ports and the store's lock, and serve nobody.
fn has_thread_in_disk_wait() -> bool {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    threads.flatten().any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The thread's name stands before it and may have anything in it.
        let state = stat.rsplit(") ").next();
        state.is_some_and(|state| state.starts_with('D'))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// The first answer.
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
        assert_eq!(disk.poll(), ProbeResult::Pending, "it is asked anew");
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
        fs::create_dir(dir.path().join(PROBE_FILE)).unwrap();
        let mut broken = DiskProbe::new(dir.path().to_owned(), 0);
        assert!(
            matches!(wait_for_result(&mut broken), ProbeResult::Failed(why) if why.contains("directory"))
        );
    }
}
