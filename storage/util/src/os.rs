//! Everything that differs between operating systems.
//!
//! `linux` and `portable` have the same items. macOS uses `portable`, which also works on Linux, so
//! that it can be tested there: by the unit tests, and in whole nodes with the feature `portable`.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
#[cfg_attr(
    test,
    allow(unreachable_pub, reason = "Linux compiles it only to test it")
)]
mod portable;
#[cfg(test)]
mod tests;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;

/// Resources that this process uses. A figure is `None` if the system does not report it.
#[derive(Debug)]
pub struct ProcessUsage {
    /// Memory in RAM.
    pub resident_bytes: Option<u64>,
    /// Size of the address space.
    pub virtual_bytes: Option<u64>,
    /// Number of threads.
    pub threads: Option<u64>,
}

/// Returns the lesser of the limits on the data segment and the address space, if there is one. They
/// count what is mapped, whether it is used or not.
pub fn mapping_limit_bytes() -> Option<u64> {
    let limits = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    limits.into_iter().flatten().min()
}

/// Returns the highest soft limit on open files that this process can have.
pub fn max_open_file_limit() -> u64 {
    let kernel_limit = read_sysctl("kern.maxfilesperproc").and_then(|it| it.parse().ok());
    highest_soft_limit(getrlimit(Resource::Nofile), kernel_limit)
}

/// Raises the soft limit on open files to [`max_open_file_limit`].
pub fn raise_open_file_limit() -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(max_open_file_limit());
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// macOS reports no hard limit, but rejects a soft limit above the kernel's.
fn highest_soft_limit(limit: Rlimit, kernel_limit: Option<u64>) -> u64 {
    /// The value that `setrlimit(2)` of macOS recommends instead of infinity.
    const OPEN_MAX: u64 = 10_240;
    let ceiling = limit.maximum.into_iter().chain(kernel_limit).min();
    ceiling.unwrap_or(OPEN_MAX).max(limit.current.unwrap_or(0))
}
