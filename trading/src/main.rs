//! Entry point of `tidings-trader`. See the library crate for the documentation.

use std::process::ExitCode;

/// Replaces musl's allocator, which is slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Must come first: huge pages that are already in use stay.
    tidings_util::os::disable_huge_pages();
    tidings_common::stderr::install_panic_hook();
    tidings_common::version::set_commit(tidings_commit::commit!());
    run()
}

#[tokio::main]
async fn run() -> ExitCode {
    tidings_trader::cli::run().await
}
