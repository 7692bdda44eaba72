//! File lock that keeps two processes from opening the same store. sled has a lock too, but its
//! error cannot be told apart from others.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    path::Path,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

/// Time for which sled's background threads may keep its log locked after the last handle is
/// dropped.
pub(crate) const SLED_LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Time to wait for a transient lock holder: an exiting process, or a child between fork and exec,
/// which shares its parent's locks.
const STORE_LOCK_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Exclusive lock on a store's directory, held while the store is open. Released on drop, or when
/// the process dies.
#[derive(Debug)]
pub(crate) struct StoreLock(Mutex<File>);

/// Error acquiring the store's lock.
#[derive(Debug)]
pub(crate) enum LockError {
    /// Another handle holds the lock. Contains its process id, if readable.
    AlreadyHeld(Option<u32>),
    Io(io::Error),
}

impl StoreLock {
    pub(crate) fn acquire(path: &Path) -> Result<Self, LockError> {
        let mut options = OpenOptions::new();
        let mut file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(LockError::Io)?;
        if !try_lock_with_timeout(&file, STORE_LOCK_TIMEOUT).map_err(LockError::Io)? {
            return Err(LockError::AlreadyHeld(read_pid(&mut file)));
        }
        write_pid(&mut file).map_err(LockError::Io)?;
        Ok(StoreLock(Mutex::new(file)))
    }

    /// Serializes writes to the slot table and roster files within this process, while the guard is
    /// held.
    pub(crate) fn lock_cluster_state_files(&self) -> MutexGuard<'_, File> {
        self.0.lock()
    }
}

fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// Waits until sled's lock on its log is released, up to `SLED_LOCK_TIMEOUT`.
pub(crate) fn wait_for_sled_unlock(log: &Path) -> io::Result<()> {
    let is_free = match File::open(log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        file => try_lock_with_timeout(&file?, SLED_LOCK_TIMEOUT)?,
    };
    let held = || io::Error::new(io::ErrorKind::WouldBlock, "sled still holds its log");
    is_free.then_some(()).ok_or_else(held)
}

/// Tries to lock `file` until `timeout`. Returns whether it succeeded.
fn try_lock_with_timeout(file: &File, timeout: Duration) -> io::Result<bool> {
    let started = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) if started.elapsed() < timeout => {
                std::thread::sleep(LOCK_RETRY_DELAY)
            }
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}
