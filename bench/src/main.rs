//! `tidings-load`: a Socket.IO load generator that reports its measurements as one line of JSON.
//!
//! The generator is a separate process, so that the server's CPU time and memory in `/proc` exclude
//! it. One thread drives all clients, a second emits, and a third runs the probes.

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
mod event_stream;
mod fleet;
mod frame;
mod http_emitter;
mod inflate;
#[cfg_attr(not(target_os = "linux"), path = "poller_unsupported.rs")]
mod poller;
mod probes;
mod process;
mod rooms;
mod scenario;
mod source;
mod stats;
mod target;

/// Exit code when a measurement failed or events went missing.
const EXIT_FAILED: u8 = 1;

/// Put load on a Socket.IO server and print the measurements as one line of JSON.
#[derive(Debug, Parser)]
#[command(name = "tidings-load", version)]
enum Cli {
    /// Emit to connected clients; measure latency and server CPU time per emit and per delivery.
    Emit(scenario::emit::EmitScenario),
    /// Connect and subscribe all clients; measure time to ready and server CPU time per client.
    Connect(scenario::connect::ConnectScenario),
    /// Hold idle clients; measure server memory per connection, before and after a flood of emits.
    Idle(scenario::idle::IdleScenario),
    /// Join all clients to a presence room; measure the bytes and server CPU time of its events.
    Presence(scenario::presence::PresenceScenario),
    /// Publish to NATS JetStream instead; measure the rate and server CPU time per stored event.
    Jetstream(scenario::jetstream::JetStreamScenario),
}

fn main() -> ExitCode {
    let measured = match Cli::parse() {
        Cli::Emit(emit) => emit.measure(),
        Cli::Connect(connect) => connect.measure(),
        Cli::Idle(idle) => idle.measure(),
        Cli::Presence(presence) => presence.measure(),
        Cli::Jetstream(jetstream) => jetstream.measure(),
    };
    let reason = match measured {
        Ok(report) => match writeln!(io::stdout(), "{report}") {
            Ok(()) if report["valid"] == true => return ExitCode::SUCCESS,
            Ok(()) => "some client did not get what it should".to_owned(),
            Err(error) => format!("cannot write the report: {error}"),
        },
        Err(error) => format!("{error:#}"),
    };
    // If stderr is closed too, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "tidings-load: {reason}");
    ExitCode::from(EXIT_FAILED)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn cli_definition_is_valid() {
        super::Cli::command().debug_assert();
    }
}
