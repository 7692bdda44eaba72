//! Entry point of the `tidings` binary. All logic is in the library.

use std::process::ExitCode;

/// musl's own allocator is slow, and glibc's fragments around the history's many small rows.
#[cfg(all(target_os = "linux", not(test)))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Must come first: huge pages that are already in use stay.
    tidings_util::os::disable_huge_pages();
    tidings_storage::preallocate_sled_histograms();
    tidings_common::stderr::install_panic_hook();
    tidings_common::version::set_commit(tidings_commit::commit!());
    tidings::cli::main(std::env::args_os())
}
