//! The server under test, and the clients that it gets.

use std::{fs, io, net::SocketAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use clap::Args;

use crate::rooms::RoomOptions;

/// The server and its clients.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetOptions {
    /// Address that clients connect to.
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) target: SocketAddr,
    /// Process of the server, on this machine.
    #[arg(long)]
    pub(crate) pid: u32,
    /// A further process whose CPU time counts as the server's; may be given again.
    #[arg(long, value_name = "PID")]
    pub(crate) beside: Vec<u32>,
    /// Path of Socket.IO.
    #[arg(long, default_value = "/socket.io/")]
    pub(crate) path: String,
    /// How many clients.
    #[arg(long, default_value_t = 1000)]
    pub(crate) clients: usize,
    /// How many may be connecting at once.
    #[arg(long, default_value_t = 64)]
    pub(crate) concurrency: usize,
    /// Seconds until all must be connected.
    #[arg(long, default_value = "60", value_parser = parse_seconds)]
    pub(crate) connect_timeout: Duration,
    /// Seconds that missing events are waited for.
    #[arg(long, default_value = "20", value_parser = parse_seconds)]
    pub(crate) grace: Duration,
    /// Clients speak TLS, and trust the authorities in this PEM file. Each shakes hands in full.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// JSON object sent with CONNECT; {n} is the client's number, @FILE has a line for each.
    #[arg(long, default_value = "")]
    pub(crate) auth: PerClientTemplate,
    /// JSON array sent as an event once connected, its acknowledgement awaited. {rooms} is the JSON
    /// array of the client's rooms: S0, S1, …
    #[arg(long)]
    pub(crate) subscribe: Option<String>,
    #[command(flatten)]
    pub(crate) rooms: RoomOptions,
}

/// A text per client: one for all, or a line for each.
#[derive(Clone, Debug)]
pub(crate) struct PerClientTemplate(Arc<[String]>);

impl TargetOptions {
    /// All processes whose CPU time is the server's.
    pub(crate) fn pids(&self) -> Vec<u32> {
        [&[self.pid], &self.beside[..]].concat()
    }
}

impl FromStr for PerClientTemplate {
    type Err = io::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(match text.strip_prefix('@') {
            Some(path) => fs::read_to_string(path)?
                .lines()
                .map(str::to_owned)
                .collect(),
            None => [text.to_owned()].into(),
        }))
    }
}

impl PerClientTemplate {
    /// The text of a client; where there are fewer lines, they begin anew.
    pub(crate) fn for_client(&self, client: usize) -> String {
        let text = self.0.get(client % self.0.len().max(1));
        text.map_or_else(String::new, |text| text.replace("{n}", &client.to_string()))
    }
}

/// A time that is not negative and not absurd.
pub(crate) fn parse_seconds(text: &str) -> Result<Duration, String> {
    let time = text
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.ok_or_else(|| "a number of seconds is needed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_seconds_and_rejects_invalid_values() {
        assert_eq!(parse_seconds("2.5"), Ok(Duration::from_millis(2500)));
        for bad in ["-1", "NaN", "inf", "x"] {
            assert!(parse_seconds(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn expands_template_per_client() {
        let template: PerClientTemplate = r#"{"a":"u{n}"}"#.parse().unwrap();
        assert_eq!(template.for_client(7), r#"{"a":"u7"}"#);
        let template: PerClientTemplate = concat!("@", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")
            .parse()
            .unwrap();
        assert_eq!(template.for_client(0), "[package]");
        assert!("@/no/such".parse::<PerClientTemplate>().is_err());
    }
}
