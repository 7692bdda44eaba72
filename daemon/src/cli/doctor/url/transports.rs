//! Checks polling and the WebSocket upgrade. Both use one Engine.IO connection, since each
//! handshake counts against the address's rate limit.

use std::io;

use futures_util::{SinkExt, StreamExt};
use hyper::{Request, Response, StatusCode, body::Incoming};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, handshake::client::generate_key, protocol::Role},
};

use super::{
    Client, Finding, Severity,
    client::{Reply, with_timeout},
    diagnosis::{explain_error, explain_reply},
};

const POLLING_LABEL: &str = "polling";
const WEBSOCKET_LABEL: &str = "websocket";

const UPGRADE_ADVICE: &str = "the proxy must pass upgrades through (nginx: proxy_http_version 1.1; \
    proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade; and \
    the map in docs/proxies.md. Caddy: no header_up for Upgrade or Connection)";

pub(super) async fn check_transports(client: &Client) -> [Finding; 2] {
    let path = &client.url.socket_io_path;
    let request = Request::get(client.url.engine_target("polling", None));
    let handshake = client.fetch(request, "").await;
    let sid = handshake.as_ref().ok().and_then(|it| parse_sid(&it.body));
    let websocket = Box::pin(check_websocket(client, sid.as_deref())).await;
    let websocket = websocket.unwrap_or_else(|it| explain_error(WEBSOCKET_LABEL, path, &it));
    let outcome = match &sid {
        Some(sid) => close_connection(client, sid).await,
        None => handshake,
    };
    let polling = match outcome {
        Ok(reply) if sid.is_some() && reply.status == 200 => Finding::ok(
            POLLING_LABEL,
            format!("a handshake and a POST at {path} succeeded"),
        ),
        Ok(reply) if is_disabled(&reply) && websocket.severity == Severity::Ok => {
            disabled_finding(POLLING_LABEL)
        }
        Ok(reply) => explain_reply(POLLING_LABEL, path, &reply),
        Err(error) => explain_error(POLLING_LABEL, path, &error),
    };
    [polling, websocket]
}

/// Returns the session ID in an Engine.IO open packet.
pub(super) fn parse_sid(payload: &str) -> Option<String> {
    let packet = payload.split('\u{1e}').next()?.strip_prefix('0')?;
    let open: Value = serde_json::from_str(packet).ok()?;
    open["sid"].as_str().map(str::to_owned)
}

/// Posts an Engine.IO close packet.
pub(super) async fn close_connection(client: &Client, sid: &str) -> io::Result<Reply> {
    let request = Request::post(client.url.engine_target("polling", Some(sid)));
    client
        .fetch(
            request.header("content-type", "text/plain;charset=UTF-8"),
            "1",
        )
        .await
}

/// Probes an upgrade of the connection `sid`, or else opens a new connection.
async fn check_websocket(client: &Client, sid: Option<&str>) -> io::Result<Finding> {
    let request = Request::get(client.url.engine_target("websocket", sid))
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", generate_key());
    let response = client.send(request, "").await?;
    let failure = if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        match with_timeout(exchange_frames(response, sid.is_some())).await {
            Ok(()) => {
                return Ok(Finding::ok(
                    WEBSOCKET_LABEL,
                    "upgraded, and received a packet",
                ));
            }
            Err(error) => format!("upgraded, but received no packet: {error}"),
        }
    } else {
        let reply = Reply::read(response).await?;
        if reply.is_node_error("Bad request") {
            "the request reached the node, but not as an upgrade (400)".to_owned()
        } else if sid.is_some() && is_disabled(&reply) {
            return Ok(disabled_finding(WEBSOCKET_LABEL));
        } else if sid.is_some() && reply.node_error().is_none() {
            format!("the proxy answered the upgrade with {}", reply.status)
        } else {
            return Ok(explain_reply(
                WEBSOCKET_LABEL,
                &client.url.socket_io_path,
                &reply,
            ));
        }
    };
    Ok(Finding::problem(WEBSOCKET_LABEL, failure).with_advice(UPGRADE_ADVICE))
}

/// Waits for the answer to a probe, or for the open packet. A probed connection stays on polling.
async fn exchange_frames(response: Response<Incoming>, is_probe: bool) -> io::Result<()> {
    let stream = hyper::upgrade::on(response)
        .await
        .map_err(io::Error::other)?;
    let mut socket =
        WebSocketStream::from_raw_socket(TokioIo::new(stream), Role::Client, None).await;
    if is_probe {
        socket
            .send(Message::text("2probe"))
            .await
            .map_err(io::Error::other)?;
    }
    let message = socket.next().await.ok_or(io::ErrorKind::UnexpectedEof)?;
    let message = message.map_err(io::Error::other)?;
    let text = message.to_text().unwrap_or_default();
    if text != "3probe" && parse_sid(text).is_none() {
        return Err(io::Error::other("the first frame is not from Engine.IO"));
    }
    socket.close(None).await.map_err(io::Error::other)
}

fn is_disabled(reply: &Reply) -> bool {
    reply.is_node_error("Transport unknown")
}

fn disabled_finding(transport: &'static str) -> Finding {
    Finding::warning(transport, "the node does not offer this transport").with_advice(
        "add it to engine.transports and a linked server's transports, or omit it from the \
         clients' transports",
    )
}
