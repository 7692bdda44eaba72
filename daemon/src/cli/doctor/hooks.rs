//! Checks that the application's hook URLs are reachable.

use std::time::Duration;

use tidings_common::dial;
use tidings_config::Secret;
use tokio::time::timeout;

use super::{CheckContext, Finding};
use crate::http::bodies::health::HookBody;

const CHECK_LABEL: &str = "hooks";

/// Timeout for the TCP connection to a hook.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Reports each hook's status from the running node, and tries to connect to its server.
pub(super) async fn check_hooks(context: &CheckContext) -> Vec<Finding> {
    let reported = context
        .node_probe
        .health_report()
        .and_then(|reported| reported.hooks.as_ref());
    let mut findings: Vec<Finding> = reported.into_iter().flatten().map(assess_hook).collect();
    for hook in &context.config.hooks {
        if let Err(reason) = try_connect(hook.url.expose(), hook.proxy.as_ref()).await {
            let message = format!("{}: cannot connect: {reason}", hook.url);
            findings
                .push(Finding::warning(CHECK_LABEL, message).with_advice("start the application"));
        }
    }
    findings
}

/// Opens and closes a TCP connection to the server of a URL, or to its proxy.
pub(super) async fn try_connect(url: &str, proxy: Option<&Secret>) -> Result<(), String> {
    match proxy {
        Some(proxy) => connect_to_host(proxy.expose())
            .await
            .map_err(|reason| format!("its proxy: {reason}")),
        None => connect_to_host(url).await,
    }
}

async fn connect_to_host(url: &str) -> Result<(), String> {
    let uri: hyper::Uri = url.parse().map_err(|_| "invalid URL".to_owned())?;
    let host = uri.host().unwrap_or_default();
    let port = match uri.scheme_str() {
        Some("https") => uri.port_u16().unwrap_or(443),
        Some("socks5" | "socks5h") => uri.port_u16().unwrap_or(1080),
        _ => uri.port_u16().unwrap_or(80),
    };
    match timeout(CONNECT_TIMEOUT, dial::connect(host, port)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("timed out after {CONNECT_TIMEOUT:?}")),
    }
}

/// Warns about a failing hook, like the `TidingsHookDown` alert.
fn assess_hook(hook: &HookBody) -> Finding {
    let url = &hook.url;
    match &hook.last_error {
        None => Finding::ok(CHECK_LABEL, format!("{url}: no errors reported")),
        Some(reason) => Finding::warning(CHECK_LABEL, format!("{url}: {reason}"))
            .with_advice("see docs/hooks.md"),
    }
}

#[cfg(test)]
mod tests {

    use super::super::Severity;
    use super::*;

    #[test]
    fn failing_hook_is_a_warning() {
        let assess = |last_error: Option<String>| {
            let hook = HookBody {
                last_error,
                ..HookBody::default()
            };
            assess_hook(&hook).severity
        };
        assert_eq!(assess(None), Severity::Ok);
        assert_eq!(assess(Some("no answer in time".into())), Severity::Warning);
    }
}
