//! `tidings doctor --url`: checks a public address from the outside, as a client without a login.
//!
//! | module | contents |
//! |---|---|
//! | `address` | PURE: the URL and origin on the command line |
//! | `client` | requests to that address |
//! | `diagnosis` | PURE: likely causes of failed requests |
//! | `connection` | reachability and the certificate |
//! | `transports` | polling and WebSocket |
//! | `events` | the route for Server-Sent Events |
//! | `origins` | same-origin and cross-origin pages |
//!
//! **Invariant:** only the given address is contacted. Redirects and proxy variables are ignored.

use super::{Finding, Severity};

mod address;
mod client;
mod connection;
mod diagnosis;
mod events;
mod origins;
mod transports;

pub(in crate::cli) use address::{PublicUrl, parse_origin};
use client::Client;

/// Runs all checks. `origin` is that of a page which must be able to connect.
pub(super) async fn check_url(url: &PublicUrl, origin: Option<&str>) -> Vec<Finding> {
    let client = match Client::new(url.clone()) {
        Ok(client) => client,
        Err(error) => return vec![Finding::problem("certificate", error.to_string())],
    };
    let connection = connection::check_connection(&client).await;
    let is_reachable = connection.severity != Severity::Problem;
    let mut findings = vec![connection];
    if is_reachable {
        findings.extend(transports::check_transports(&client).await);
        findings.extend(events::check_events(&client).await);
        findings.push(origins::check_own_origin(&client, origin).await);
        findings.push(origins::check_page_origin(&client, origin).await);
    } else {
        let message = "polling, WebSocket, Server-Sent Events and origins were not checked";
        findings.push(Finding::skipped("requests", message).with_advice("fix the problem above"));
    }
    findings.push(
        Finding::skipped(
            "other",
            "not checked: logins, the proxy's idle timeout and body size limit, forwarding of \
             client addresses, HTTP/2, WebTransport, and other nodes behind this address",
        )
        .with_advice("run tidings doctor on each node, and see docs/proxies.md"),
    );
    findings
}
