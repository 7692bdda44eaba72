//! Command-line options that describe the server under test and its clients.

use std::{fs, io, net::SocketAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use clap::Args;

use crate::rooms::RoomOptions;

/// Options shared by all scenarios.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetOptions {
    /// Address that clients connect to.
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) target: SocketAddr,
    /// Process id of the server, which must run on this machine.
    #[arg(long)]
    pub(crate) pid: u32,
    /// Another process whose CPU time counts as the server's. May be repeated.
    #[arg(long, value_name = "PID")]
    pub(crate) beside: Vec<u32>,
    /// URL path of the Socket.IO endpoint.
    #[arg(long, default_value = "/socket.io/")]
    pub(crate) path: String,
    /// Read Server-Sent Events from this path and query instead. {n} is replaced by the client's
    /// number.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["subscribe", "deflate"])]
    pub(crate) sse: Option<PerClientTemplate>,
    /// Number of clients.
    #[arg(long, default_value_t = 1000)]
    pub(crate) clients: usize,
    /// Maximum number of clients connecting at once.
    #[arg(long, default_value_t = 64)]
    pub(crate) concurrency: usize,
    /// Seconds within which all clients must be connected.
    #[arg(long, default_value = "60", value_parser = parse_seconds)]
    pub(crate) connect_timeout: Duration,
    /// Seconds to wait for missing events.
    #[arg(long, default_value = "20", value_parser = parse_seconds)]
    pub(crate) grace: Duration,
    /// Connect with TLS and trust the CA certificates in this PEM file. Sessions are not resumed.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Offer permessage-deflate without context takeover, and fail unless the server accepts it.
    #[arg(long)]
    pub(crate) deflate: bool,
    /// JSON object sent with CONNECT. {n} is replaced by the client's number; @FILE reads one line
    /// per client.
    #[arg(long, default_value = "")]
    pub(crate) auth: PerClientTemplate,
    /// JSON array sent as an event after connecting; its acknowledgement is awaited. {rooms} is
    /// replaced by a JSON array of the client's rooms: S0, S1, …
    #[arg(long)]
    pub(crate) subscribe: Option<String>,
    #[command(flatten)]
    pub(crate) rooms: RoomOptions,
}

/// A string for each client: one template for all, or one line of a file each.
#[derive(Clone, Debug)]
pub(crate) struct PerClientTemplate(Arc<[String]>);

impl TargetOptions {
    /// Returns all processes whose CPU time counts as the server's.
    pub(crate) fn server_pids(&self) -> Vec<u32> {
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
    /// Returns the string for a client. Wraps around if there are fewer lines than clients.
    pub(crate) fn for_client(&self, client: usize) -> String {
        let text = self.0.get(client % self.0.len().max(1));
        text.map_or_else(String::new, |text| text.replace("{n}", &client.to_string()))
    }
}

/// Parses a finite, non-negative number of seconds.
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
