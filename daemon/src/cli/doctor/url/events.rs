//! Checks the route for Server-Sent Events, and buffering if a stream opens without a login.

use std::io;

use hyper::Request;

use super::{
    Client, Finding,
    client::Reply,
    diagnosis::{explain_error, explain_reply},
};

const CHECK_LABEL: &str = "events";

/// The `listen.sse_path` that the manual suggests on an application's own host.
const SHARED_HOST_PATH: &str = "/tidings/events";

const BUFFERING_ADVICE: &str = "no proxy may buffer or compress the stream (nginx: proxy_buffering \
    off; proxy_pass_header X-Accel-Buffering; gzip off. Caddy: no encode for this path)";

pub(super) async fn check_events(client: &Client) -> Vec<Finding> {
    let (path, reply) = find_stream(client).await;
    let finding = match reply {
        // A stream with `Retry-After` is a refusal, which ends at once and so passes any buffer.
        Ok(reply) if reply.is_event_stream() && reply.header("retry-after").is_empty() => {
            return vec![assess_stream(&path, &reply)];
        }
        Ok(reply) => assess_refusal(&path, &reply),
        Err(error) if error.kind() == io::ErrorKind::TimedOut && is_routed(client, &path).await => {
            let message = format!("{path} reaches the node, but its first event is held back");
            return vec![Finding::problem(CHECK_LABEL, message).with_advice(BUFFERING_ADVICE)];
        }
        Err(error) => explain_error(CHECK_LABEL, &path, &error),
    };
    let buffering = Finding::skipped("buffering", "not checked: no event stream was opened")
        .with_advice("if events arrive late, see proxy_buffering in docs/proxies.md");
    vec![finding, buffering]
}

/// Returns the path that serves streams and its response, or else those of the default path.
async fn find_stream(client: &Client) -> (String, io::Result<Reply>) {
    let serves_streams =
        |it: &Reply| it.is_event_stream() || (it.node_error().is_some() && it.status != 404);
    let path = client.url.events_path();
    let reply = request_stream(client, &path).await;
    if reply.as_ref().is_ok_and(|it| !serves_streams(it)) {
        let other = request_stream(client, SHARED_HOST_PATH).await;
        if other.as_ref().is_ok_and(serves_streams) {
            return (SHARED_HOST_PATH.to_owned(), other);
        }
    }
    (path, reply)
}

/// Offers compression as a browser does. Asks again without it if that made an error unreadable.
async fn request_stream(client: &Client, path: &str) -> io::Result<Reply> {
    let request = || Request::get(path).header("accept", "text/event-stream");
    let reply = client
        .fetch(request().header("accept-encoding", "gzip"), "")
        .await?;
    if reply.is_event_stream() || reply.header("content-encoding").is_empty() {
        return Ok(reply);
    }
    client.fetch(request(), "").await
}

/// Returns whether the node answers `HEAD`, whose response has no body to buffer.
async fn is_routed(client: &Client, path: &str) -> bool {
    let reply = client.fetch(Request::head(path), "").await;
    reply.is_ok_and(|it| it.is_event_stream())
}

fn assess_stream(path: &str, reply: &Reply) -> Finding {
    if reply.body.is_empty() {
        let message = format!("{path} ended before its first event");
        Finding::problem(CHECK_LABEL, message).with_advice(BUFFERING_ADVICE)
    } else if reply.header("content-encoding").is_empty() {
        Finding::ok(CHECK_LABEL, format!("{path} streams without buffering"))
    } else {
        let message = format!("the proxy compresses {path}, which may hold events back");
        Finding::warning(CHECK_LABEL, message).with_advice(BUFFERING_ADVICE)
    }
}

fn assess_refusal(path: &str, reply: &Reply) -> Finding {
    let reached = format!("{path} reaches the node");
    match (reply.status, reply.node_error()) {
        (401, Some(_)) => Finding::ok(CHECK_LABEL, format!("{reached}, which asks for a login")),
        (400 | 403, Some(error)) => Finding::ok(CHECK_LABEL, format!("{reached} ({error})")),
        (404, Some(_)) => {
            Finding::warning(CHECK_LABEL, format!("{reached}, which has no such path")).with_advice(
                "if clients use Server-Sent Events, check listen.sse_path, and that the proxy \
                 does not change the path",
            )
        }
        _ if reply.is_event_stream() => {
            Finding::warning(CHECK_LABEL, format!("{reached}, which asks to retry later"))
                .with_advice("retry in a minute; if it persists, run tidings doctor on the node")
        }
        _ => explain_reply(CHECK_LABEL, path, reply),
    }
}
