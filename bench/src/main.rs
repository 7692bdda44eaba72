//! `tidings-load`: puts clients and emits on a Socket.IO server, and says what that took as one line of JSON.
//!
//! It is a process of its own, so that a server's CPU time and memory can be read from `/proc` without the load in
//! them. One thread reads for all clients, a second one emits, a third one asks for the probes.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use clap::Parser;

mod client;
mod clock;
mod connection;
mod emitter;
mod emitter_pool;
mod fleet;
mod frame;
mod http_emitter;
mod probes;
mod process;
mod rooms;
mod scenario;
mod source;
mod stats;
mod target;

/// A measurement that could not be made, or in which something went missing.
const EXIT_FAILED: u8 = 1;

/// Loads a Socket.IO server and reports what it took, as one line of JSON.
#[derive(Debug, Parser)]
#[command(name = "tidings-load", version)]
enum Cli {
    /// Emits to clients: CPU time of the server for each emit and delivery, and latency.
    Emit(scenario::emit::EmitScenario),
    /// Everybody connects and subscribes: CPU time of the server for each, and how long it takes.
    Connect(scenario::connect::ConnectScenario),
    /// Clients that say nothing: memory of the server for each, before and after a flood.
    Idle(scenario::idle::IdleScenario),
}

fn main() -> ExitCode {
    let measured = match Cli::parse() {
        Cli::Emit(emit) => emit.measure(),
        Cli::Connect(connect) => connect.measure(),
        Cli::Idle(idle) => idle.measure(),
    };
    let reason = match measured {
        Ok(report) => match writeln!(io::stdout(), "{report}") {
            Ok(()) if report["valid"] == true => return ExitCode::SUCCESS,
            Ok(()) => "some client did not get what it should".to_owned(),
            Err(error) => format!("cannot write the report: {error}"),
        },
        Err(error) => format!("{error:#}"),
    };
    // Where stderr is gone too, the exit code still tells.
    let _ = writeln!(io::stderr(), "tidings-load: {reason}");
    ExitCode::from(EXIT_FAILED)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn arguments_are_consistent() {
        super::Cli::command().debug_assert();
    }
}
