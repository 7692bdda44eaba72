//! Fits the number of shards to the node's cores, memory and limit on open files.

use std::sync::Arc;

use tidings_common::open_files::open_file_limit;
use tidings_dataplane::shard::command::{Command, ShardHandle};
use tokio::sync::mpsc;

use super::StartError;

/// Maximum number of shards. The room registry stores them as a 64-bit mask.
const MAX_SHARDS: usize = 64;

/// The part of the memory budget that a shard needs. The allocator keeps up to one segment of this
/// size per thread after large messages, which the budget does not count.
const BUDGET_BYTES_PER_SHARD: usize = 32 << 20;

/// Number of shards that any budget allows.
const MIN_SHARDS_BY_MEMORY: usize = 2;

/// Number of clients that an automatic shard takes before the next is used, since an event wakes each
/// shard that has a recipient. A broadcast to this many takes about a millisecond.
const MIN_CLIENTS_PER_SHARD: usize = 128;

/// Number of files that a shard's runtime holds.
const FILES_PER_SHARD: u64 = 4;

/// Number of files reserved for everything other than clients, with up to [`SHARDS_IN_RESERVE`]
/// shards.
const RESERVED_FILES: u64 = 256;
const SHARDS_IN_RESERVE: usize = 8;

/// Beyond the reserve, automatic shards take at most an eighth of the limit on open files.
const FILE_LIMIT_PER_SHARD: u64 = 8 * FILES_PER_SHARD;

/// The handles of all shards, and the receiving ends of their mailboxes.
type Shards = (Arc<[ShardHandle]>, Vec<mpsc::Receiver<Command>>);

/// Creates a handle for each shard. `configured` is `node.shards`. Fails if no client would fit in the
/// limit on open files.
pub(super) fn create_shard_handles(
    configured: usize,
    budget_bytes: usize,
) -> Result<Shards, StartError> {
    let limit = open_file_limit();
    let count = shard_count(configured, core_count(), budget_bytes, limit);
    let fitting_count = max_shards_for_budget(budget_bytes);
    if count > fitting_count {
        tracing::warn!(
            shards = count,
            fitting_count,
            "node.shards does not fit in limits.memory; each shard needs 32 MiB of it"
        );
    }
    if client_file_capacity(count) == 0 {
        let reserved = reserved_files(count);
        return Err(StartError::OpenFileLimitTooLow { limit, reserved });
    }
    let min_client_count = match configured {
        0 => MIN_CLIENTS_PER_SHARD,
        _ => 0,
    };
    let handles = (0..count).map(|_| ShardHandle::new(min_client_count));
    let (shards, mailboxes): (Vec<_>, Vec<_>) = handles.unzip();
    Ok((shards.into(), mailboxes))
}

/// Returns the number of shards that a node on this machine has if memory and files are plentiful.
pub(crate) fn max_shard_count(configured: usize) -> usize {
    shard_count(configured, core_count(), usize::MAX, u64::MAX)
}

/// Returns the number of files that a node reserves for everything other than clients.
pub(crate) fn reserved_files(shard_count: usize) -> u64 {
    RESERVED_FILES + FILES_PER_SHARD * shard_count.saturating_sub(SHARDS_IN_RESERVE) as u64
}

/// Returns the number of files that are available for clients.
pub(crate) fn client_file_capacity(shard_count: usize) -> usize {
    open_file_limit().saturating_sub(reserved_files(shard_count)) as usize
}

/// Raises the limit on open files as far as the system allows.
pub(crate) fn raise_open_file_limit() {
    if let Err(error) = tidings_util::os::raise_open_file_limit() {
        tracing::warn!("failed to raise the limit on open files: {error}");
    }
}

fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn shard_count(configured: usize, cores: usize, budget_bytes: usize, file_limit: u64) -> usize {
    let by_files = usize::try_from(file_limit / FILE_LIMIT_PER_SHARD).unwrap_or(MAX_SHARDS);
    let automatic = cores
        .min(max_shards_for_budget(budget_bytes))
        .min(by_files.max(SHARDS_IN_RESERVE));
    let count = if configured == 0 {
        automatic
    } else {
        configured
    };
    count.clamp(1, MAX_SHARDS)
}

fn max_shards_for_budget(budget_bytes: usize) -> usize {
    (budget_bytes / BUDGET_BYTES_PER_SHARD).max(MIN_SHARDS_BY_MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automatic_shards_fit_and_configured_ones_stand() {
        for (configured, cores, budget_mib, files, expected) in [
            (0, 64, 256, 1 << 20, 8),
            (0, 64, 2048, 1 << 20, 64),
            (0, 128, 1 << 20, 1 << 20, 64),
            (0, 64, 16, 1 << 20, 2),
            (0, 1, 16, 1 << 20, 1),
            (0, 64, 2048, 1024, 32),
            (0, 64, 2048, 257, 8),
            (40, 2, 256, 1024, 40),
        ] {
            assert_eq!(
                shard_count(configured, cores, budget_mib << 20, files),
                expected
            );
        }
    }

    #[test]
    fn automatic_shards_leave_files_for_clients() {
        for limit in 257..3000 {
            assert!(reserved_files(shard_count(0, 64, usize::MAX, limit)) < limit);
        }
    }
}
