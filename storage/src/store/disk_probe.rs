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
use crate::store::diagnosis::DiskAnswer;

/// What is written, in the store's folder. One that is left over is written anew.
const NAME: &str = "probe";

/// Between two looks whether the disk keeps a thread.
const PAUSE: Duration = Duration::from_millis(50);

/// Asks the disk of one store.
pub(crate) struct Disk {
    /// The store's folder.
    root: PathBuf,
    /// Bytes that must be free: with less a restart would not help.
    min_free: u64,
    /// What was asked last, until it is answered. Nothing else is asked meanwhile.
    asked: Option<Receiver<io::Result<()>>>,
}

impl Disk {
    pub(crate) fn new(root: PathBuf, min_free: u64) -> Self {
        Self {
            root,
            min_free,
            asked: None,
        }
    }

    /// What the disk has said since the last look. Asks it again once it has.
    pub(crate) fn look(&mut self) -> DiskAnswer {
        let said = match self.asked.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return DiskAnswer::None,
            // It was not asked, or there was no thread to ask it.
            None | Some(Err(TryRecvError::Disconnected)) => DiskAnswer::None,
            Some(Ok(Ok(()))) => DiskAnswer::Works,
            Some(Ok(Err(error))) => DiskAnswer::Refuses(error.to_string()),
        };
        self.asked = self.ask().ok();
        said
    }

    /// What it says from here on to what was asked before counts no more.
    pub(crate) fn forget(&mut self) {
        self.asked = None;
    }

    fn ask(&self) -> io::Result<Receiver<io::Result<()>>> {
        let (answer, answered) = channel();
        let (root, min_free) = (self.root.clone(), self.min_free);
        let thread = Builder::new().name("tidings-store-disk".to_owned());
        thread.spawn(move || {
            // Nobody may want to know any more.
            let _ = answer.send(try_out(&root, min_free));
        })?;
        Ok(answered)
    }
}

/// Returns once the disk has done what is asked of it, and keeps nobody else.
fn try_out(root: &Path, min_free: u64) -> io::Result<()> {
    if free_bytes(root)? < min_free {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let path = root.join(NAME);
    let mut file = File::create(&path)?;
    file.write_all(b"Does the disk work?\n")?;
    file.sync_all()?;
    // Another that was forgotten may have done so before.
    let _ = fs::remove_file(&path);
    while keeps_a_thread() {
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Whether a thread of this process waits for a disk inside the kernel. Such a thread cannot be
/// ended, and the process neither: it would keep its ports and the store's lock, and serve nobody.
fn keeps_a_thread() -> bool {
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
    fn answer(disk: &mut Disk) -> DiskAnswer {
        let begun = Instant::now();
        loop {
            match disk.look() {
                DiskAnswer::None if begun.elapsed() < Duration::from_secs(10) => {
                    std::thread::sleep(PAUSE);
                }
                answer => return answer,
            }
        }
    }

    #[test]
    fn a_disk_that_works_says_so_and_nothing_is_left() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = Disk::new(dir.path().to_owned(), 0);
        assert_eq!(answer(&mut disk), DiskAnswer::Works);
        assert_eq!(answer(&mut disk), DiskAnswer::Works);
        disk.forget();
        assert_eq!(disk.look(), DiskAnswer::None, "it is asked anew");
        assert_eq!(answer(&mut disk), DiskAnswer::Works);
    }

    #[test]
    fn a_full_or_broken_disk_says_why() {
        let dir = tempfile::tempdir().unwrap();
        let mut full = Disk::new(dir.path().to_owned(), u64::MAX);
        assert_eq!(
            answer(&mut full),
            DiskAnswer::Refuses("no storage space".to_owned())
        );
        fs::create_dir(dir.path().join(NAME)).unwrap();
        let mut broken = Disk::new(dir.path().to_owned(), 0);
        assert!(
            matches!(answer(&mut broken), DiskAnswer::Refuses(why) if why.contains("directory"))
        );
    }
}
