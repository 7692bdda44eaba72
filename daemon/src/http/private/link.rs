//! Upgrades an API request to a linked server's link or stream connection.

use std::{
    net::SocketAddr,
    sync::{Arc, LazyLock},
    time::Duration,
};

use hyper::{HeaderMap, Request, header::HeaderValue, http::request::Parts};
use tidings_dataplane::ingress::link::{
    HelloMessage, PublicEndpoint, ServerLink, StreamConnection,
};
use tokio::net::TcpStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{
    PrivateApi, authorize::CallerConnection, error::ApiError, listener, response::Response,
};
use crate::{auth::keys::Scope, http::upgrade};

/// Response header that gives the location of a local API key file, as a URL.
const API_KEY_FILE_HEADER: &str = "tidings-key-file";

/// Request header that asks for a stream connection instead of a link.
const STREAMS_HEADER: &str = "tidings-streams";

/// Response header with the node's name. Behind a load balancer, it tells a server whether its
/// stream connection has reached the node of its link.
const NODE_NAME_HEADER: &str = "tidings-node";

/// Response header that identifies this process, because standalone nodes can share a name.
const INSTANCE_HEADER: &str = "tidings-instance";
static INSTANCE_ID: LazyLock<u64> =
    LazyLock::new(|| u64::from_be_bytes(tidings_common::random::bytes()));

/// Interval at which a link's API key is rechecked, so that revoking it closes the link.
const API_KEY_RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Accepts the WebSocket upgrade and spawns a task that serves the link or stream connection.
pub(super) fn accept_linked_server_websocket(
    api: Arc<PrivateApi>,
    head: Parts,
    caller: CallerConnection,
    shutdown: CancellationToken,
) -> Result<Response, ApiError> {
    let accepted = upgrade::is_websocket_upgrade(&head.headers)
        .then(|| upgrade::build_handshake_response(&head.headers));
    let Some(mut accepted) = accepted.flatten() else {
        return Err(ApiError::invalid_params(
            "this route requires a WebSocket upgrade; see docs/link.md",
        ));
    };
    if let Ok(name) = HeaderValue::from_str(api.node.node_name()) {
        accepted.headers_mut().insert(NODE_NAME_HEADER, name);
    }
    let instance = HeaderValue::from(*INSTANCE_ID);
    accepted.headers_mut().insert(INSTANCE_HEADER, instance);
    tokio::spawn(async move {
        let headers = head.headers.clone();
        let Ok(upgraded) = hyper::upgrade::on(Request::from_parts(head, ())).await else {
            return;
        };
        let Some((stream, read_ahead_bytes)) = listener::into_raw_stream(upgraded) else {
            return;
        };
        let wants_streams = headers.contains_key(STREAMS_HEADER);
        // Recheck the key on the control plane, even if a shard serves the connection.
        let api_key_revocation_watcher = AbortOnDropHandle::new(tokio::spawn({
            let api = api.clone();
            async move { wait_for_key_revocation(&api, &headers).await }
        }));
        let node = &api.node;
        if wants_streams {
            let connection = StreamConnection {
                local_node: node.local_node.clone(),
                peer: SocketAddr::new(caller.ip, 0),
                read_ahead_bytes,
                drain_token: shutdown,
                api_key_revocation_watcher,
            };
            return match listener::try_into_tcp(stream).map(TcpStream::into_std) {
                Ok(Ok(stream)) => connection.serve_on_shard(stream).await,
                Ok(Err(_)) => {}
                Err(stream) => connection.serve(stream).await,
            };
        }
        let handler = &node.client_handler;
        let mut recoverable_rooms = handler.recoverable_room_templates().unwrap_or_default();
        // A server's own emits to implicit rooms are live.
        recoverable_rooms.retain(|(_, text)| tidings_config::RoomTemplate::parse(text).is_ok());
        let link = ServerLink {
            hello_message: HelloMessage::new(
                node.node_name(),
                public_endpoint(&api),
                api.linked_clients_need_session,
                node.linked_servers.option_limits().clone(),
                recoverable_rooms,
            ),
            local_node: node.local_node.clone(),
            cluster_relay: node.relay().clone(),
            read_ahead_bytes,
            drain_token: shutdown,
            api_key_revocation_watcher,
        };
        match listener::try_into_tcp(stream).map(TcpStream::into_std) {
            Ok(Ok(stream)) => link.serve_on_shard(stream).await,
            Ok(Err(_)) => {}
            Err(stream) => link.serve(stream).await,
        }
    });
    Ok(accepted.map(http_body_util::Either::Left))
}

/// Tells a caller on the loopback interface where to find an API key file, which it may have
/// permission to read.
pub(super) fn add_api_key_file_header(
    api: &PrivateApi,
    peer: CallerConnection,
    headers: &mut HeaderMap,
) {
    let file = api.accounts.api_keys().local_server_key_file_url();
    let file = file.filter(|_| peer.ip.to_canonical().is_loopback());
    if let Some(file) = file.and_then(|file| HeaderValue::from_str(&file).ok()) {
        headers.insert(API_KEY_FILE_HEADER, file);
    }
}

/// Describes the public listener, so that a linked server can proxy clients to it.
fn public_endpoint(api: &PrivateApi) -> PublicEndpoint {
    let (node, access) = (&api.node, api.access_policy.load());
    let server_cert = node.certificate.server_cert.as_ref();
    let name = server_cert.and_then(|server_cert| server_cert.load().names.first_host());
    PublicEndpoint {
        port: node.public_addr.get().map_or(0, |address| address.port()),
        path: api.socket_io_path.clone(),
        secure: server_cert.is_some(),
        certificate_host_name: api.acme_domain.clone().or(name),
        trusted_proxies: access
            .trusted_proxies
            .networks
            .iter()
            .map(ToString::to_string)
            .collect(),
        client_ip_header: access.trusted_proxies.client_ip_header.to_string(),
    }
}

/// Completes once the API key in `headers` no longer authorizes a link.
async fn wait_for_key_revocation(api: &PrivateApi, headers: &HeaderMap) {
    loop {
        tokio::time::sleep(API_KEY_RECHECK_INTERVAL).await;
        if super::require_api_key_scope(api, Scope::Backend, headers)
            .await
            .is_err()
        {
            return;
        }
    }
}
