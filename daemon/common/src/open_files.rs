//! Shares the limit on open files, so that no kind of connection can take the last ones.
//!
//! A new file gets the lowest free descriptor. Refusing a kind of connection near the limit therefore
//! keeps the highest descriptors for the more important kinds, and for storage, without counting.

use std::{
    io,
    os::fd::{AsFd, AsRawFd},
};

use rustix::process::{Resource, getrlimit};

/// A use of a descriptor, from the least to the most important.
#[derive(Clone, Copy, Debug)]
pub enum FileUse {
    /// A client's connection, or its socket pair.
    Client,
    /// A connection to a Redis listener.
    RedisBackend,
    /// A lasting connection to the private listener.
    Backend,
    /// A connection to the public listener that may only make a health check.
    HealthCheck,
    /// A connection to the private listener that may only make one short request.
    SingleRequest,
    /// A connection to a hook or another service.
    Outgoing,
}

impl FileUse {
    /// Returns the number of descriptors that this use leaves to the more important ones.
    pub const fn headroom(self) -> u64 {
        match self {
            Self::Client => 192,
            Self::RedisBackend => 144,
            Self::Backend => 112,
            Self::HealthCheck => 80,
            Self::SingleRequest => 48,
            Self::Outgoing => 32,
        }
    }

    /// Returns whether a new file may stay open for this use. If not, logs that the limit is reached.
    pub fn admits(self, file: &impl AsFd) -> bool {
        let descriptor = u64::from(file.as_fd().as_raw_fd().unsigned_abs());
        let limit = open_file_limit();
        // No node runs with so low a limit, but a command may.
        let is_admitted = descriptor + self.headroom() < limit || limit <= Self::Client.headroom();
        if !is_admitted {
            crate::warn_throttled!(
                "closed new connections at the limit on open files; raise it with LimitNOFILE= or \
                 ulimit -Hn"
            );
        }
        is_admitted
    }

    /// Returns a new file if it may stay open for this use, and otherwise closes it.
    pub fn admit<F: AsFd>(self, file: F) -> io::Result<F> {
        match self.admits(&file) {
            true => Ok(file),
            false => Err(rustix::io::Errno::MFILE.into()),
        }
    }
}

/// Returns the process's limit on open files.
pub fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
