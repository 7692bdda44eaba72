//! Runs a command with a share of the limit on running nodes, for tests in other languages.
//!
//! `tidings-share nodes=N COMMAND...` or `tidings-share cores=N COMMAND...` waits for the share,
//! and holds it until the command exits. The command gets its size in `SHARE_NODES`.

use std::io;
use std::process::{Command, ExitCode};

use rustix::process::{self, Pid, WaitOptions};
use tidings_harness::share::{NodeLimit, nodes_for_cores};

fn main() -> io::Result<ExitCode> {
    let mut args = std::env::args().skip(1);
    let (Some(nodes), Some(program)) = (args.next().as_deref().and_then(parse_need), args.next())
    else {
        eprintln!("usage: tidings-share nodes=N|cores=N COMMAND...");
        return Ok(ExitCode::from(64));
    };
    let _share = NodeLimit::of_machine().take_share(nodes);
    // Scripts do not wait for the nodes that they kill last, whose CPU time would go uncounted.
    #[cfg(target_os = "linux")]
    process::set_child_subreaper(Some(process::getpid()))?;
    let mut command = Command::new(program);
    command.args(args).env("SHARE_NODES", nodes.to_string());
    let child = Pid::from_child(&command.spawn()?);
    loop {
        if let Some((pid, status)) = process::wait(WaitOptions::empty())?
            && pid == child
        {
            let code = status.exit_status().and_then(|it| u8::try_from(it).ok());
            return Ok(code.map_or(ExitCode::FAILURE, ExitCode::from));
        }
    }
}

fn parse_need(need: &str) -> Option<usize> {
    match need.split_once('=')? {
        ("nodes", count) => count.parse().ok(),
        ("cores", count) => count.parse().ok().map(nodes_for_cores),
        _ => None,
    }
}
