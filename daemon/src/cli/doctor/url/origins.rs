//! Checks that pages may connect. The node's verdict on the address's own origin also reveals
//! whether it learns the client's host and scheme.

use std::io;

use hyper::Request;

use super::{
    Client, Finding,
    client::Reply,
    diagnosis::explain_error,
    transports::{close_connection, parse_sid},
};

const FORWARDING_LABEL: &str = "forwarding";
const ORIGIN_LABEL: &str = "origin";

const ALLOW_ORIGIN: &str = "access-control-allow-origin";
const NODE_NOT_REACHED: &str = "not checked: the request did not reach Socket.IO";

/// The node's treatment of an origin.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    SameOrigin,
    Listed,
    Rejected,
}

/// Checks that the node recognizes the address's own origin. `page` is the value of `--origin`.
pub(super) async fn check_own_origin(client: &Client, page: Option<&str>) -> Finding {
    let own = client.url.origin();
    let Some(verdict) = fetch_verdict(client, &own).await else {
        return Finding::skipped(FORWARDING_LABEL, NODE_NOT_REACHED);
    };
    if verdict == Verdict::SameOrigin {
        return Finding::ok(
            FORWARDING_LABEL,
            format!("the node knows its address as {own}"),
        );
    }
    let plain = format!("http://{}", client.url.authority);
    if client.url.is_tls && fetch_verdict(client, &plain).await == Some(Verdict::SameOrigin) {
        let message = "the node takes HTTPS clients for plain HTTP";
        return Finding::problem(FORWARDING_LABEL, message).with_advice(
            "add the proxy's address to http.trusted_proxies, and make it send the scheme (nginx: \
             proxy_set_header X-Forwarded-Proto $scheme)",
        );
    }
    let finding = if verdict == Verdict::Rejected && page.is_none_or(|it| it == own) {
        Finding::problem(
            FORWARDING_LABEL,
            format!("the node rejects pages from its own address, {own}"),
        )
    } else {
        Finding::warning(
            FORWARDING_LABEL,
            format!("pages from {own} are treated as cross-origin"),
        )
    };
    finding.with_advice(
        "the proxy must forward Host unchanged, with its port (nginx: proxy_set_header Host \
         $http_host; Caddy: no header_up Host)",
    )
}

/// Sends a request without a transport. The node checks its origin, but opens no connection.
async fn fetch_verdict(client: &Client, origin: &str) -> Option<Verdict> {
    let request = Request::get(client.url.engine_target("", None)).header("origin", origin);
    let reply = client.fetch(request, "").await.ok()?;
    match reply.node_error()?.as_str() {
        "Forbidden" => Some(Verdict::Rejected),
        "Transport unknown" if reply.header(ALLOW_ORIGIN) == origin => Some(Verdict::Listed),
        "Transport unknown" => Some(Verdict::SameOrigin),
        _ => None,
    }
}

/// Checks that a browser lets a page from `origin` connect.
pub(super) async fn check_page_origin(client: &Client, origin: Option<&str>) -> Finding {
    let Some(origin) = origin else {
        return Finding::skipped(ORIGIN_LABEL, "not checked: pages at other addresses")
            .with_advice("name yours, as in --origin https://app.example.com");
    };
    if origin.starts_with("https://") && !client.url.is_tls && !client.url.is_loopback() {
        let message = format!("browsers block plain HTTP requests from {origin}");
        return Finding::problem(ORIGIN_LABEL, message)
            .with_advice("serve this address over HTTPS; see docs/installing.md, Certificates");
    }
    let finding = connect_as_page(client, origin).await;
    finding.unwrap_or_else(|it| explain_error(ORIGIN_LABEL, &client.url.socket_io_path, &it))
}

async fn connect_as_page(client: &Client, origin: &str) -> io::Result<Finding> {
    let target = client.url.engine_target("polling", None);
    let handshake = client
        .fetch(Request::get(&target).header("origin", origin), "")
        .await?;
    if let Some(sid) = parse_sid(&handshake.body) {
        close_connection(client, &sid).await?;
    } else if handshake.is_node_error("Forbidden") {
        let message = format!("the node rejects pages from {origin}");
        return Ok(Finding::problem(ORIGIN_LABEL, message).with_advice(format!(
            "add \"{origin}\" to http.origins, and run tidings reload"
        )));
    } else if handshake.status == 403 {
        let message = format!("a handshake from {origin} was answered with 403");
        return Ok(Finding::problem(ORIGIN_LABEL, message)
            .with_advice("check the proxy's access rules, and a linked server's allowRequest"));
    } else if !handshake.is_node_error("Transport unknown") {
        let message = format!(
            "not checked: the handshake was answered with {}",
            handshake.status
        );
        return Ok(Finding::skipped(ORIGIN_LABEL, message)
            .with_advice("fix any problem above, or retry in a minute"));
    }
    let accepted = Finding::ok(ORIGIN_LABEL, format!("pages from {origin} may connect"));
    if origin == client.url.origin() {
        return Ok(accepted);
    }
    let path = client.url.events_path();
    let events = client
        .fetch(Request::head(&path).header("origin", origin), "")
        .await?;
    let fault = find_cors_fault(&client.url.socket_io_path, &handshake, origin)
        .or_else(|| find_cors_fault(&path, &events, origin).filter(|_| events.is_event_stream()));
    Ok(fault.unwrap_or(accepted))
}

/// Applies the Fetch standard's CORS check to a response.
fn find_cors_fault(path: &str, reply: &Reply, origin: &str) -> Option<Finding> {
    let allowed = reply.header(ALLOW_ORIGIN);
    let finding = if allowed != origin && allowed != "*" {
        let message = format!(
            "browsers block {path} for {origin}: Access-Control-Allow-Origin is {allowed:?}"
        );
        Finding::problem(ORIGIN_LABEL, message)
    } else if allowed == "*" || reply.header("access-control-allow-credentials") != "true" {
        let message = format!("browsers block {path} for {origin} if it sets withCredentials");
        Finding::warning(ORIGIN_LABEL, message)
    } else {
        return None;
    };
    Some(finding.with_advice(
        "leave CORS to http.origins: the proxy must pass on Origin, and neither add nor hide \
         Access-Control headers (nginx: add_header, proxy_hide_header; Caddy: header, header_down)",
    ))
}
