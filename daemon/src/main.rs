//! Entry point of the `tidings` binary. All logic is in the library.

use std::process::ExitCode;

/// Global allocator for musl builds, because musl's own allocator is slow.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    tidings::cli::main(std::env::args_os())
}
