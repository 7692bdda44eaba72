//! Argon2id hashing of passwords and API keys, stored as PHC strings.
//!
//! One hash needs 19 MiB and tens of milliseconds of CPU. Hashing therefore runs on blocking
//! threads, with limited concurrency and a bounded queue.

use std::sync::Arc;

use argon2::{
    Algorithm, Argon2, Block, Params, Version,
    password_hash::{Error as HashError, PasswordHasher, phc::PasswordHash},
};
use parking_lot::{Mutex, MutexGuard};
use subtle::ConstantTimeEq as _;
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

/// Maximum number of hashes computed concurrently.
const MAX_RUNNING_HASHES: usize = 2;
/// Maximum number of hashes waiting to run. Further requests fail with `HashingQueueFull`.
const MAX_QUEUED_HASHES: usize = 64;
/// Maximum number of waiting hashes in a dedicated pool.
const MAX_DEDICATED_POOL_QUEUE_LEN: usize = 16;
/// Accepted range of a stored hash's Argon2 memory cost. A lower cost is insecure; a higher one
/// could exhaust the node's memory.
const ALLOWED_MEMORY_COST_KIB: std::ops::RangeInclusive<u32> = 7 << 10..=1 << 20;
const ALLOWED_TIME_COST_PASSES: std::ops::RangeInclusive<u32> = 1..=16;
/// Maximum password length. Avoids hashing megabytes of input.
const MAX_PASSWORD_BYTES: usize = 1024;
/// Allowed length of a password that is the only protection of a publicly reachable endpoint.
pub const STRONG_PASSWORD_LENGTH_RANGE: std::ops::RangeInclusive<usize> = 12..=MAX_PASSWORD_BYTES;
/// Hash that is checked when the user does not exist, so that timing does not reveal this. No
/// password for it is known, and a match would be ignored.
const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$dGlkaW5ncy1ub2JvZHkhIQ\
                      $AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8";

/// Error from hashing or verifying a password.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    /// The hashing queue is full. The caller may retry.
    #[error("too many passwords are being checked")]
    HashingQueueFull,
    /// The password is empty or too long.
    #[error("a password must have 1 to {MAX_PASSWORD_BYTES} bytes")]
    InvalidLength,
    /// The password is too short for a public endpoint, or too long.
    #[error("this password must have {} to {MAX_PASSWORD_BYTES} bytes", STRONG_PASSWORD_LENGTH_RANGE.start())]
    TooShort,
    /// The stored hash is malformed, or hashing failed.
    #[error("password hashing failed: {0}")]
    HashingFailed(HashError),
}

/// Runs password hashing with bounded concurrency. Clones share the same limits.
#[derive(Clone, Debug)]
pub struct PasswordHashingPool {
    running_hash_permits: Arc<Semaphore>,
    queue_permits: Arc<Semaphore>,
    argon2_buffers: Arc<BufferPool>,
}

/// Reusable Argon2 working memory. An allocator may cache freed memory per thread, and hashes run
/// on any of hundreds of blocking threads, so allocating each time would bloat the process.
#[derive(Debug, Default)]
struct BufferPool(Mutex<Vec<Vec<Block>>>);

impl Default for PasswordHashingPool {
    fn default() -> Self {
        Self::new(MAX_RUNNING_HASHES, MAX_QUEUED_HASHES)
    }
}

impl PasswordHashingPool {
    /// Creates a separate pool that runs one hash at a time, for checks that must not queue behind
    /// a flood of logins.
    pub fn new_dedicated() -> Self {
        Self::new(1, MAX_DEDICATED_POOL_QUEUE_LEN)
    }

    fn new(running: usize, queued: usize) -> Self {
        let permits = |count| Arc::new(Semaphore::new(count));
        Self {
            running_hash_permits: permits(running),
            queue_permits: permits(running + queued),
            argon2_buffers: Arc::default(),
        }
    }

    /// Hashes a new password with a fresh salt.
    pub async fn hash(&self, password: &str) -> Result<String, PasswordError> {
        check_length(password)?;
        let password = password.to_owned();
        self.run_on_blocking_thread(move || hash_blocking(&password))
            .await
    }

    /// Returns whether `password` matches `hash`. If `hash` is `None`, returns `false` after the
    /// same amount of work.
    pub async fn verify(&self, password: &str, hash: Option<&str>) -> Result<bool, PasswordError> {
        if check_length(password).is_err() {
            return Ok(false);
        }
        let (password, exists) = (password.to_owned(), hash.is_some());
        let hash = hash.unwrap_or(DUMMY_HASH).to_owned();
        let buffers = self.argon2_buffers.clone();
        self.run_on_blocking_thread(move || {
            let is_match = verify_blocking(&password, &hash, &buffers)
                .map_err(PasswordError::HashingFailed)?;
            Ok(is_match && exists)
        })
        .await
    }

    async fn run_on_blocking_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, PasswordError> + Send + 'static,
    ) -> Result<T, PasswordError> {
        let _queue_slot = self.reserve_queue_slot()?;
        let running = self.running_hash_permits.clone().acquire_owned().await;
        let permit = running.expect("the semaphore is never closed");
        let hashed = tokio::task::spawn_blocking(move || {
            // The blocking task holds the permit, because cancelling the caller does not stop the
            // hashing.
            let _permit = permit;
            work()
        });
        hashed
            .await
            .unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
    }

    fn reserve_queue_slot(&self) -> Result<SemaphorePermit<'_>, PasswordError> {
        self.queue_permits
            .try_acquire()
            .map_err(|error| match error {
                TryAcquireError::NoPermits | TryAcquireError::Closed => {
                    PasswordError::HashingQueueFull
                }
            })
    }
}

/// Hashes a new password with a fresh salt, blocking the calling thread.
pub fn hash_blocking(password: &str) -> Result<String, PasswordError> {
    check_length(password)?;
    let hash = Argon2::default().hash_password(password.as_bytes());
    hash.map(|hash| hash.to_string())
        .map_err(PasswordError::HashingFailed)
}

fn verify_blocking(password: &str, hash: &str, buffers: &BufferPool) -> Result<bool, HashError> {
    let hash = PasswordHash::new(hash)?;
    let (Some(salt), Some(expected)) = (hash.salt, hash.hash) else {
        return Err(HashError::EncodingInvalid);
    };
    let params = Params::try_from(&hash)?;
    let algorithm = Algorithm::try_from(hash.algorithm.as_str())?;
    let version = hash.version.map_or(Ok(Version::V0x10), Version::try_from)?;
    let mut memory = buffers.take(params.block_count());
    let mut computed = vec![0; expected.len()];
    Argon2::new(algorithm, version, params).hash_password_into_with_memory(
        password.as_bytes(),
        &salt,
        &mut computed,
        &mut memory,
    )?;
    buffers.put(memory);
    Ok(computed.ct_eq(expected.as_bytes()).into())
}

impl BufferPool {
    fn take(&self, blocks: usize) -> Vec<Block> {
        let mut memory = self.lock().pop().unwrap_or_default();
        memory.resize(blocks, Block::new());
        memory
    }

    /// Returns a buffer to the pool, which never holds more buffers than hashes ran concurrently.
    fn put(&self, memory: Vec<Block>) {
        self.lock().push(memory);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Vec<Block>>> {
        self.0.lock()
    }
}

/// Like [`hash_blocking`], but requires a length within [`STRONG_PASSWORD_LENGTH_RANGE`].
pub fn hash_strong_password(password: &str) -> Result<String, PasswordError> {
    if STRONG_PASSWORD_LENGTH_RANGE.contains(&password.len()) {
        hash_blocking(password)
    } else {
        Err(PasswordError::TooShort)
    }
}

/// Returns whether `text` is a complete Argon2id hash with cost parameters in the accepted range.
pub fn is_valid_hash(text: &str) -> bool {
    PasswordHash::new(text).is_ok_and(|hash| {
        let is_complete = hash.salt.is_some() && hash.hash.is_some();
        let is_sane = |params: Params| {
            ALLOWED_MEMORY_COST_KIB.contains(&params.m_cost())
                && ALLOWED_TIME_COST_PASSES.contains(&params.t_cost())
        };
        is_complete && text.starts_with("$argon2id$") && Params::try_from(&hash).is_ok_and(is_sane)
    })
}

fn check_length(password: &str) -> Result<(), PasswordError> {
    let legal = (1..=MAX_PASSWORD_BYTES).contains(&password.len());
    if legal {
        Ok(())
    } else {
        Err(PasswordError::InvalidLength)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        DUMMY_HASH, MAX_QUEUED_HASHES, MAX_RUNNING_HASHES, PasswordError, PasswordHashingPool,
        is_valid_hash,
    };
    use argon2::Argon2;
    use argon2::password_hash::phc::PasswordHash;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    #[tokio::test]
    async fn verifies_only_the_hashed_password() {
        let passwords = PasswordHashingPool::default();
        let hash = passwords.hash("correct horse").await.unwrap();
        assert!(
            hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{hash}"
        );
        assert_ne!(passwords.hash("correct horse").await.unwrap(), hash);
        for (password, is_match) in [
            ("correct horse", true),
            ("Correct horse", false),
            ("", false),
        ] {
            let verified = passwords.verify(password, Some(&hash)).await;
            assert_eq!(verified.unwrap(), is_match, "{password}");
        }
    }

    #[tokio::test]
    async fn dummy_hash_never_matches_and_costs_the_same() {
        let passwords = PasswordHashingPool::default();
        assert!(!passwords.verify("anything", None).await.unwrap());
        let parameters = |hash: &str| hash.split('$').take(4).collect::<Vec<_>>().join("$");
        let real = passwords.hash("x").await.unwrap();
        assert_eq!(parameters(DUMMY_HASH), parameters(&real));
        let dummy = PasswordHash::new(DUMMY_HASH).unwrap();
        assert_eq!(
            dummy.hash.unwrap().len(),
            PasswordHash::new(&real).unwrap().hash.unwrap().len()
        );
        assert!(
            argon2::Params::try_from(&dummy).is_ok() && Argon2::default().params().p_cost() == 1
        );
    }

    #[test]
    fn rejects_malformed_or_out_of_range_hashes() {
        assert!(is_valid_hash(DUMMY_HASH));
        let without_hash = DUMMY_HASH.rsplit_once('$').unwrap().0;
        let bcrypt = "$2b$10$heqvAkYMez.Va6Et2uXInOnkCT6/uQj1brkrbyG3LpopDklcq7ZOS";
        for text in [
            "",
            "secret",
            bcrypt,
            without_hash,
            "$argon2id$v=19$nonsense",
            &DUMMY_HASH.replace("m=19456", "m=8"),
            &DUMMY_HASH.replace("m=19456", "m=4000000"),
            &DUMMY_HASH.replace("t=2", "t=20"),
        ] {
            assert!(!is_valid_hash(text), "{text}");
        }
    }

    #[tokio::test]
    async fn rejects_invalid_length_and_corrupt_hash() {
        let passwords = PasswordHashingPool::default();
        for password in [String::new(), "x".repeat(1025)] {
            assert!(matches!(
                passwords.hash(&password).await,
                Err(PasswordError::InvalidLength)
            ));
        }
        let damaged = passwords.verify("x", Some("$argon2id$v=19$nonsense")).await;
        assert!(
            matches!(damaged, Err(PasswordError::HashingFailed(_))),
            "{damaged:?}"
        );
    }

    #[tokio::test]
    async fn hash_buffers_are_reused() {
        let passwords = PasswordHashingPool::default();
        let hash = passwords.hash("x").await.unwrap();
        let checks = (0..10).map(|_| passwords.verify("x", Some(&hash)));
        for is_match in futures_util::future::join_all(checks).await {
            assert!(is_match.unwrap());
        }
        assert!((1..=MAX_RUNNING_HASHES).contains(&passwords.argon2_buffers.0.lock().len()));
    }

    #[tokio::test]
    async fn limits_running_and_queued_hashes() {
        let passwords = PasswordHashingPool::default();
        let held = passwords
            .running_hash_permits
            .clone()
            .acquire_many_owned(MAX_RUNNING_HASHES as u32)
            .await
            .unwrap();
        let running = Arc::new(AtomicUsize::new(0));
        let tasks: Vec<_> = (0..MAX_RUNNING_HASHES + MAX_QUEUED_HASHES)
            .map(|_| {
                let (passwords, running) = (passwords.clone(), running.clone());
                let work = move || {
                    assert!(running.fetch_add(1, Ordering::SeqCst) < MAX_RUNNING_HASHES);
                    std::thread::sleep(Duration::from_millis(1));
                    running.fetch_sub(1, Ordering::SeqCst);
                    Ok(())
                };
                tokio::spawn(async move { passwords.run_on_blocking_thread(work).await })
            })
            .collect();
        while passwords.queue_permits.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert!(matches!(
            passwords.hash("x").await,
            Err(PasswordError::HashingQueueFull)
        ));
        drop(held);
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        passwords.hash("x").await.unwrap();
    }
}
