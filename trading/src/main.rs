//! Entry point of `tidings-trader`. See the library crate for the documentation.

use std::process::ExitCode;

/// Replaces musl's allocator, which is slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    tidings_trader::cli::run().await
}
