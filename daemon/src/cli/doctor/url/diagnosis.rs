//! PURE: likely causes of failures that any request can meet.

use std::io;

use super::{Finding, client::Reply};

/// Explains a request to `path` that got no complete response.
pub(super) fn explain_error(label: &'static str, path: &str, error: &io::Error) -> Finding {
    Finding::problem(label, format!("{path} failed: {error}")).with_advice(
        "check the URL's scheme, that the proxy can reach listen.public, and that \
         http.proxy_protocol is set only if the proxy sends the PROXY protocol",
    )
}

/// Explains an unexpected response to a request for `path`.
pub(super) fn explain_reply(label: &'static str, path: &str, reply: &Reply) -> Finding {
    let status = reply.status;
    let (message, advice) = match reply.node_error() {
        Some(error) => (
            format!("the node answered {path} with {status} ({error})"),
            advise_on_node_error(status, &error).to_owned(),
        ),
        None => (
            format!("the proxy or another server answered {path} with {status}"),
            advise_on_proxy_reply(path, reply),
        ),
    };
    Finding::problem(label, message).with_advice(advice)
}

fn advise_on_node_error(status: u16, error: &str) -> &'static str {
    match (status, error) {
        (_, "Session ID unknown") => {
            "the node does not know the handshake: all nodes behind the proxy must be in one \
             cluster (tidings cluster status), and the proxy must not cache (nginx: proxy_cache off)"
        }
        (_, "Transport unknown") => {
            "the proxy must pass on the query (nginx: a proxy_pass with variables needs \
             $is_args$args), and engine.transports must list the transport"
        }
        (403, _) => "check http.origins, and a linked server's allowRequest",
        (404, _) => {
            "the proxy must not change the path (nginx: no path or / at the end of proxy_pass; \
             Caddy: handle, not handle_path), and must point to listen.public; if clients use \
             another path than /socket.io/, add it to --url"
        }
        (429, _) => {
            "retry in a minute, as these checks count too; if it persists, add the proxy to \
             http.trusted_proxies and make it send X-Forwarded-For, or all clients share one limit"
        }
        (503, _) => "the node is starting, draining or full; run tidings doctor on it",
        _ => "check that the proxy points to listen.public, and see the node's log",
    }
}

fn advise_on_proxy_reply(path: &str, reply: &Reply) -> String {
    match reply.status {
        300..=399 => format!(
            "the redirect to {:?} was not followed; give clients and --url the final address, or \
             exempt {path} from the redirect",
            reply.header("location")
        ),
        400 => "check the URL's scheme and port, and see the proxy's error log".to_owned(),
        401 | 403 | 405 | 407 | 429 => format!(
            "exempt {path} from the proxy's access rules (nginx: auth_basic, deny, limit_except, \
             limit_req; Caddy: basicauth)"
        ),
        500.. => "the proxy reaches no ready node: run tidings health there, and compare \
                  listen.public with the proxy's address and scheme for it (nginx: upstream, \
                  proxy_pass; Caddy: reverse_proxy)"
            .to_owned(),
        _ => format!(
            "route {path} to the node (nginx: location and its proxy_pass; Caddy: reverse_proxy \
             and its path matcher)"
        ),
    }
}
